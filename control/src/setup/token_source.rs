//! Reads the token for `cairnctl join` from an argument, a file, the environment or standard input.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read};
use std::path::{Path, PathBuf};

use cairn_proto::protocol::join_token::JoinToken;
use clap::Args;

use crate::error::{ControlError, FileContext};

/// The environment variable with the token.
pub(crate) const VARIABLE: &str = "CAIRN_TOKEN";
/// The maximum number of bytes that are read. The limit is larger than the longest text that the token parser accepts.
const MAX_BYTES: u64 = 64 << 10;

/// The options that supply a token.
#[derive(Args)]
pub(crate) struct TokenSource {
    /// The token that `cairnctl token create` printed, or `-` for standard input. If you omit this argument, the token
    /// is read from --token-file, the environment variable CAIRN_TOKEN or standard input. These methods keep the token
    /// out of the shell's history.
    token: Option<OsString>,
    /// Read the token from this file [default: the environment variable CAIRN_TOKEN, or standard input]
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
}

impl TokenSource {
    /// Returns whether this argument was given as the token.
    pub(crate) fn is_argument(&self, argument: &OsStr) -> bool {
        self.token.as_deref() == Some(argument)
    }

    /// Reads the token.
    pub(crate) fn read(&self) -> Result<JoinToken, ControlError> {
        let variable = std::env::var_os(VARIABLE).filter(|text| !text.is_empty());
        let (origin, text) = match (&self.token, &self.token_file, variable) {
            (Some(text), ..) if text != "-" => ("the command line".to_owned(), text.as_encoded_bytes().to_vec()),
            (_, Some(file), _) if file != Path::new("-") => {
                (file.display().to_string(), File::open(file).and_then(read_all).doing("read", file)?)
            }
            (None, None, Some(text)) => (VARIABLE.to_owned(), text.into_encoded_bytes()),
            _ => ("standard input".to_owned(), read_standard_input().doing("read", "standard input")?),
        };
        parse(origin, &text)
    }
}

fn parse(origin: String, text: &[u8]) -> Result<JoinToken, ControlError> {
    let Ok(text) = str::from_utf8(text) else {
        let reason = "it is not UTF-8 text; save it as UTF-8 or ASCII, and not as UTF-16";
        return Err(ControlError::failed(format!("cannot read the token from {origin}"), reason));
    };
    text.parse().map_err(|error| ControlError::BadToken { origin, error })
}

fn read_all(input: impl Read) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    input.take(MAX_BYTES).read_to_end(&mut text)?;
    Ok(text)
}

fn read_standard_input() -> io::Result<Vec<u8>> {
    if !io::stdin().is_terminal() {
        return read_all(io::stdin());
    }
    eprint!("Paste the token (an empty line ends the input): ");
    read_pasted(io::stdin().lock())
}

/// Reads lines until the text contains a token, or until a line is empty.
fn read_pasted(terminal: impl BufRead) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for line in terminal.take(MAX_BYTES).split(b'\n') {
        let line = line?;
        text.extend(line.iter().chain(b"\n"));
        if line.trim_ascii().is_empty() || parse(String::new(), &text).is_ok() {
            break;
        }
    }
    Ok(text)
}

#[cfg(test)]
pub(crate) mod tests {
    use cairn_proto::ids::ClusterId;
    use cairn_proto::protocol::join_token::{AuthorityPin, TokenError, TokenSecret};

    use super::*;

    /// Returns a token of a cluster that does not exist.
    pub(crate) fn token() -> JoinToken {
        let (authority, metadata) = (AuthorityPin::of(&vec![1].into()), vec!["127.0.0.1:7001".parse().unwrap()]);
        JoinToken { cluster: ClusterId::random(), authority, secret: TokenSecret::random(), metadata }
    }

    #[test]
    fn a_terminal_is_read_up_to_the_end_of_the_token_or_an_empty_line() {
        let text = token().to_string();
        let wrapped = format!("{}\n{}\n", &text[..40], &text[40..]);
        for pasted in [&wrapped, "cairn1-cut\n\n"] {
            assert_eq!(read_pasted(format!("{pasted}more\n").as_bytes()).unwrap(), pasted.as_bytes());
        }
    }

    #[test]
    fn a_file_must_be_utf8_and_have_an_end() {
        let token = token();
        let (text, parse) = (format!("\u{feff}{token}\r\n"), |text: &[u8]| parse("a file".to_owned(), text));
        assert_eq!(parse(text.as_bytes()).unwrap(), token);
        let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        assert!(parse(&utf16).unwrap_err().to_string().contains("not as UTF-16"));
        let endless = parse(&read_all(io::repeat(0)).unwrap());
        assert!(matches!(endless, Err(ControlError::BadToken { error: TokenError::TooLong, .. })));
    }
}
