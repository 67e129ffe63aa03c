//! Asks a person at a terminal before a change. Scripts are never asked.

use std::io::{self, IsTerminal};

use crate::error::{ControlError, FileContext};
use crate::output;

/// Fails if a person at a terminal does not answer the question with yes. `subject` names what is confirmed.
pub(crate) fn ask(question: &str, subject: &str) -> Result<(), ControlError> {
    if !(io::stdin().is_terminal() && io::stderr().is_terminal()) {
        return Ok(());
    }
    output::remark(format!("{question} [y/N]"));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).doing("read", "the terminal")?;
    if ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        return Ok(());
    }
    Err(ControlError::failed("nothing was changed", format!("{subject} was not confirmed")))
}
