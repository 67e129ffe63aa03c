//! Obtains consent to a change that destroys or exposes something. Silence is not consent, so a script needs `--yes`.

use std::fmt::Display;
use std::io::{self, IsTerminal};

use cairn_transfer::Error;
use clap::Args;

use crate::error::{ControlError, FileContext};
use crate::output;

/// The option of the commands that may need consent.
#[derive(Args)]
pub(crate) struct Consent {
    /// Continue without asking. Without a terminal, the command fails where it would have to ask.
    #[arg(long, help_heading = "Confirmation")]
    yes: bool,
}

impl Consent {
    /// Fails unless the option or a person at a terminal accepts a consequence, such as "this deletes 3 snapshots".
    pub(crate) fn require(&self, consequence: impl Display) -> Result<(), ControlError> {
        output::remark(format!("cairnctl: {consequence}"));
        if self.yes { Ok(()) } else { ask() }
    }

    /// Runs work whose argument says whether it has consent. If it fails for lack of that, asks and runs it again.
    pub(crate) async fn attempt<T>(
        &self,
        work: impl AsyncFn(bool) -> Result<T, Error>,
    ) -> Result<Result<T, Error>, ControlError> {
        let mut is_given = self.yes;
        loop {
            match work(is_given).await {
                Err(error @ (Error::Changed | Error::MoreOpen { .. })) if !is_given => self.require(error)?,
                outcome => return Ok(outcome),
            }
            is_given = true;
        }
    }
}

/// Fails unless a person at a terminal answers with yes.
fn ask() -> Result<(), ControlError> {
    let refusal = |reason| Err(ControlError::failed("nothing was changed", reason));
    if !(io::stdin().is_terminal() && io::stderr().is_terminal()) {
        return refusal("this needs confirmation, and there is no terminal; add --yes to confirm it");
    }
    output::remark("Continue? [y/N]");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).doing("read", "the terminal")?;
    if ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        return Ok(());
    }
    refusal("the change was not confirmed")
}
