//! Reads a client's YAML within the budget and the deadline of its request.
//!
//! The parser keeps all tokens of a collection in brackets before it gives the first event. So its
//! input is charged as it is read.

use std::cell::Cell;
use std::rc::Rc;

use yaml_rust2::parser::Parser;
use yaml_rust2::scanner::Marker;
use yaml_rust2::{Event, ScanError};

use super::cost;
use super::turns::Deadline;
use crate::error::Refusal;

/// The most memory of the tokens around one punctuation mark.
const MARK_BYTES: usize = 640;
/// The marks that are charged at a time.
const STEP: usize = 256;

/// The next event, or the mistake in the syntax.
type Parsed = Result<(Event, Marker), ScanError>;

/// Returns a function that reads the next event of a text.
pub(crate) fn events(text: &str, deadline: Deadline) -> impl FnMut() -> Result<Parsed, Refusal> {
    // The marks since the last event, and why the input was cut off.
    let shared = Rc::new((Cell::new(0), Cell::new(None)));
    let (of_input, mut charged) = (shared.clone(), STEP);
    let input = text.chars().take_while(move |char| {
        let (marks, refusal) = &*of_input;
        marks.set(marks.get() + usize::from(char.is_ascii_punctuation()));
        if marks.get() <= charged {
            return true;
        }
        charged += STEP;
        let allowed = deadline
            .check()
            .and_then(|()| cost::charge(STEP * MARK_BYTES));
        allowed.map_err(|it| refusal.set(Some(it))).is_ok()
    });
    let mut parser = Parser::new(input);
    move || {
        let (marks, refusal) = &*shared;
        deadline.check()?;
        marks.set(0);
        let parsed = parser.next_token();
        refusal.take().map_or(Ok(parsed), Err)
    }
}
