//! Asks the operator before a command destroys data.

use std::io::{self, IsTerminal};

use clap::Args;

use crate::CliError;
use crate::out::Output;

#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Consent {
    /// Do not ask; without a terminal, the command changes nothing unless it has this option
    #[arg(long)]
    yes: bool,
}

impl Consent {
    /// Fails unless the operator agrees to `action`, which is the first part of a question.
    pub(super) fn ask(self, action: &str, out: &mut Output) -> Result<(), CliError> {
        if self.yes {
            return Ok(());
        }
        out.flush()?;
        let mut answer = String::new();
        if io::stdin().is_terminal() {
            eprint!("ringraft: {action}? Type yes: ");
            let _ = io::stdin().read_line(&mut answer); // A failure is no consent.
        }
        if answer.trim() == "yes" {
            return Ok(());
        }
        Err(CliError::Message(format!(
            "nothing was changed; run the command again with --yes to {action}"
        )))
    }
}
