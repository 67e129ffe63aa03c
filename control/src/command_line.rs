//! The raw command line, which may contain a token. This module keeps the token out of messages and the process list.

use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use cairn_proto::protocol::join_token::JoinToken;
use clap::Parser;

/// The largest number of arguments into which line breaks may have split a token.
const MAX_PIECES: usize = 8;
/// The minimum length of a word that can count as a piece of a token. This minimum applies to the words that follow the
/// token prefix on the command line. For comparison, the secret in a token has 22 characters.
const MIN_PIECE: usize = 16;
/// A word of at least this length counts as a token even if the token prefix is missing.
const MIN_WITHOUT_PREFIX: usize = 64;

/// The arguments of this process.
pub(crate) struct CommandLine {
    arguments: Vec<OsString>,
    /// The index of the argument that contains a valid token.
    token: Option<usize>,
    /// Words that look like pieces of a token, valid or not. The longest comes first.
    secrets: Vec<String>,
}

impl CommandLine {
    /// Joins the pieces of a token that the shell has split into several arguments.
    pub(crate) fn new(mut arguments: Vec<OsString>) -> Self {
        let texts: Vec<String> = arguments.iter().map(|argument| argument.to_string_lossy().into_owned()).collect();
        // Choose the shortest range of arguments that forms a token: the last possible start and the first possible
        // end. A wider range could include unrelated arguments, because the token parser skips surrounding text.
        let starts = (1..texts.len()).rev().filter(|start| JoinToken::has_prefix(&texts[*start]));
        let mut ranges =
            starts.flat_map(|start| (start + 1..=texts.len().min(start + MAX_PIECES)).map(move |end| start..end));
        let found = ranges.find(|range| texts[range.clone()].join(" ").parse::<JoinToken>().is_ok());
        let token = found.as_ref().map(|range| range.start);
        if let Some(range) = found {
            arguments.splice(range.clone(), [texts[range].join(" ").into()]);
        }
        Self { arguments, token, secrets: secrets(&texts) }
    }

    /// Parses the arguments. If parsing fails, prints the reason and returns the exit code.
    pub(crate) fn parse<T: Parser>(&self) -> Result<T, ExitCode> {
        T::try_parse_from(&self.arguments).map_err(|error| {
            if self.secrets.is_empty() || !error.use_stderr() {
                error.exit();
            }
            eprint!("{}", self.redact(&error.render().to_string()));
            ExitCode::from(error.exit_code() as u8)
        })
    }

    /// Returns the argument that contains a valid token.
    pub(crate) fn token(&self) -> Option<&OsStr> {
        self.token.map(|index| &*self.arguments[index])
    }

    /// Returns the message without the words that look like part of a token on this command line.
    pub(crate) fn redact(&self, message: &str) -> String {
        self.secrets.iter().fold(message.to_owned(), |message, secret| message.replace(secret, "[token]"))
    }

    /// Executes this program again with the token in an environment variable. Every local user can read the arguments
    /// of a process, but not its environment. The function returns only if exec(2) fails, in which case the command can
    /// still run in this process.
    pub(crate) fn restart_without_token(&self, variable: &str) {
        let (Some(index), Ok(program)) = (self.token, std::env::current_exe()) else { return };
        let mut arguments = self.arguments.clone();
        let token = arguments.remove(index);
        let error = Command::new(program).arg0(&arguments[0]).args(&arguments[1..]).env(variable, token).exec();
        eprintln!("cairnctl: the token stays visible in the process list: {error}");
    }
}

fn secrets(arguments: &[String]) -> Vec<String> {
    let (mut secrets, mut shortest) = (Vec::new(), MIN_WITHOUT_PREFIX);
    for word in arguments.iter().flat_map(|argument| argument.split(|c| !JoinToken::has_character(c))) {
        if JoinToken::has_prefix(word) {
            shortest = MIN_PIECE;
        }
        // A shorter word counts as part of a token only if it has a capital letter. This excludes long host names such
        // as cairn1-storage-east.
        if word.len() >= MIN_WITHOUT_PREFIX || (word.len() >= shortest && word.contains(char::is_uppercase)) {
            secrets.push(word.to_owned());
        }
    }
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    secrets
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::token_source::tests::token;

    fn line(arguments: &[&str]) -> CommandLine {
        CommandLine::new(["cairnctl"].iter().chain(arguments).map(OsString::from).collect())
    }

    #[test]
    fn the_pieces_of_a_token_become_one_argument() {
        let text = token().to_string();
        let split = |count: usize| {
            let mut pieces: Vec<&str> = (0..count - 1).map(|index| &text[index * 8..][..8]).collect();
            pieces.push(&text[(count - 1) * 8..]);
            line(&[&["join", "--name", "cairn1-a"], &pieces[..], &["--metrics"]].concat())
        };
        for count in [1, 2, MAX_PIECES] {
            let line = split(count);
            assert_eq!((line.token, line.arguments.len()), (Some(4), 6));
            assert_eq!(line.token().unwrap().to_str().unwrap().replace(' ', ""), text);
        }
        assert_eq!(split(MAX_PIECES + 1).token, None);
    }

    #[test]
    fn only_words_that_look_like_pieces_of_a_token_are_redacted() {
        let shown = |arguments: &[&str]| line(arguments).redact(&arguments.join(" "));
        let (piece, whole) = ("X".repeat(MIN_PIECE), "X".repeat(MIN_WITHOUT_PREFIX));
        assert_eq!(shown(&["'Cairn1-abcdefghiJ'", &piece]), "'[token]' [token]");
        assert_eq!(shown(&[&whole]), "[token]");
        for harmless in [&["cairn1-storage-east-chunk", &piece[1..]][..], &[&whole[1..]], &[&piece, "cairn1-a"]] {
            assert_eq!(shown(harmless), harmless.join(" "));
        }
    }
}
