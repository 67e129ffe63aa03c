//! Reads the token for `cairnctl join` from an argument, a file, the environment or standard input.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read};
use std::path::{Path, PathBuf};

use cairn_proto::protocol::join_token::{JoinToken, TokenError};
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
        parse(&text).map_err(|error| ControlError::BadToken { origin, error })
    }
}

/// Parses a token. The text need not be UTF-8, because the parser skips extra bytes such as the zero bytes of UTF-16.
fn parse(text: &[u8]) -> Result<JoinToken, TokenError> {
    String::from_utf8_lossy(text).parse()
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
        if line.trim_ascii().is_empty() || parse(&text).is_ok() {
            break;
        }
    }
    Ok(text)
}

#[cfg(test)]
pub(crate) mod tests {
    use cairn_proto::ids::ClusterId;
    use cairn_proto::protocol::join_token::{AuthorityPin, TokenSecret};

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
    fn a_file_may_be_utf16_but_not_endless() {
        let token = token();
        let utf16: Vec<u8> = format!("\u{feff}{token}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(parse(&read_all(&utf16[..]).unwrap()), Ok(token));
        assert_eq!(parse(&read_all(io::repeat(0)).unwrap()), Err(TokenError::TooLong));
    }
}
