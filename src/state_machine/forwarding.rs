//! Refuses a hand-written wrapper that does not forward a call to a *built-in machine*: `Sessions`,
//! or the machine of a typed service.
//!
//! The compiler cannot tell such a wrapper from a state machine that wraps nothing, and the node
//! cannot look inside it. So a built-in machine reports itself through a thread-local when a call
//! reaches it. No check invents a command or a session, so each finds a mistake at the first real
//! call that shows it:
//!
//! | the wrapper lacks | found |
//! |---|---|
//! | `settings`, `housekeeping`, `newest_version` or `command_filter` | before the directory is opened: the outermost machine gives the default answer, and the built-in one does not |
//! | all of `service`, `settings` and `newest_version`; or `durable` | before the first batch reaches the built-in machine |
//! | `version_in_force` or `upgrade` | at the switch of versions (`version.rs`) |
//! | `end_session` | at the first end of a session, before the next command |

use std::cell::Cell;
use std::io;

use crate::error::StartError;
use crate::state_machine::call::{self, at_start};
use crate::state_machine::{Batch, SessionEnd, StateMachine};

thread_local! {
    /// Set while [`check`] calls the outermost machine.
    static COMPARISON: Cell<Option<Box<Comparison>>> = const { Cell::new(None) };
    /// Set while the outermost machine applies its first batch.
    static FIRST_BATCH: Cell<Option<FirstBatch>> = const { Cell::new(None) };
}

/// A state machine of this crate that reports itself.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BuiltIn {
    Sessions,
    #[cfg(feature = "typed")]
    Typed,
}

/// For each [`BuiltIn`], whether [`check`] has reached it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reached([bool; 2]);

/// The answers of a state machine that a node reads once, when the group opens.
struct Answers {
    settings: Vec<Vec<u8>>,
    housekeeping: Vec<Vec<u8>>,
    newest_version: u16,
    has_filter: bool,
}

struct Comparison {
    outer: Answers,
    reached: Reached,
    error: Option<StartError>,
}

#[derive(Clone, Copy)]
struct FirstBatch {
    reached: Reached,
    /// The outermost machine has a state on disk.
    is_durable: bool,
}

/// Compares the answers of `machine` with those of the built-in machines inside it. Pass the result
/// to [`apply`].
pub(crate) fn check(machine: &dyn StateMachine) -> Result<Reached, StartError> {
    COMPARISON.set(Some(Box::new(Comparison {
        outer: Answers::of(machine)?,
        reached: Reached::default(),
        error: None,
    })));
    let called = at_start("service", || Ok(machine.service()))
        .and_then(|_| at_start("settings", || Ok(machine.settings())))
        .and_then(|_| at_start("newest_version", || Ok(machine.newest_version())));
    // A machine that has started a node in one of these calls has used the comparison up.
    let comparison = COMPARISON.take();
    called?;
    comparison.map_or(Ok(Reached([true; 2])), |it| {
        it.error.map_or(Ok(it.reached), Err)
    })
}

/// Lets the outermost machine apply a batch. The first call takes `reached`, and fails if the batch
/// arrives at a built-in machine that [`check`] could not reach.
#[inline]
pub(crate) fn apply(
    machine: &mut dyn StateMachine,
    batch: &mut Batch<'_>,
    reached: &mut Option<Reached>,
) -> io::Result<()> {
    /// Ends the first batch, also after a panic.
    struct Reset;

    impl Drop for Reset {
        fn drop(&mut self) {
            FIRST_BATCH.set(None);
        }
    }

    let _reset = reached.take().map(|reached| {
        let is_durable = machine.durable().is_some();
        FIRST_BATCH.set(Some(FirstBatch {
            reached,
            is_durable,
        }));
        Reset
    });
    machine.apply(batch)
}

/// Tells the machine inside `Sessions` that a session has ended. Fails if a typed machine, which
/// alone has a filter, is inside and has not got the call.
pub(crate) fn end_session(
    machine: &mut dyn StateMachine,
    end: &mut SessionEnd<'_>,
) -> io::Result<()> {
    call::end_session(machine, end)?;
    if end.has_reached_app || machine.command_filter().is_none() {
        return Ok(());
    }
    let problem = not_forwarded("end_session", TYPED, "locks would never be released");
    Err(io::Error::other(problem))
}

const TYPED: &str = "a typed machine";

impl BuiltIn {
    /// Reports `machine` to a running [`check`]. A built-in machine calls this in each of
    /// `service`, `settings` and `newest_version` that it implements.
    pub(crate) fn report(self, machine: &dyn StateMachine) {
        // The calls below find no comparison, and so do not recurse.
        let Some(mut comparison) = COMPARISON.take() else {
            return;
        };
        let is_new = !std::mem::replace(&mut comparison.reached.0[self as usize], true);
        if is_new && comparison.error.is_none() {
            comparison.error = self.compare(&comparison.outer, machine).err();
        }
        COMPARISON.set(Some(comparison));
    }

    fn compare(self, outer: &Answers, machine: &dyn StateMachine) -> Result<(), StartError> {
        let inner = Answers::of(machine)?;
        // `Sessions` puts a header before each command of the machine inside it.
        let lacks = |outer: &[Vec<u8>], inner: &[Vec<u8>]| {
            let is_forwarded = |command: &Vec<u8>| outer.iter().any(|it| it.ends_with(command));
            !inner.iter().all(is_forwarded)
        };
        let (method, harm) = if inner.has_filter && !outer.has_filter {
            ("command_filter", "a client could stop all nodes")
        } else if inner.newest_version > 0 && outer.newest_version == 0 {
            ("newest_version", "no new version would become effective")
        } else if lacks(&outer.settings, &inner.settings) {
            ("settings", "the nodes could apply different settings")
        } else if lacks(&outer.housekeeping, &inner.housekeeping) {
            ("housekeeping", "an unused group could stop one with data")
        } else {
            return Ok(());
        };
        Err(StartError::Config {
            option: "StateMachine",
            problem: not_forwarded(method, self.name(), harm),
        })
    }

    /// Refuses the first batch behind an incomplete wrapper. A built-in machine calls this at the
    /// beginning of `apply`.
    #[inline]
    pub(crate) fn admit_batch(self, machine: &mut dyn StateMachine) -> io::Result<()> {
        let Some(first) = FIRST_BATCH.get() else {
            return Ok(());
        };
        let (method, harm) = if !first.reached.0[self as usize] {
            (
                "service, settings or newest_version",
                "the nodes could diverge",
            )
        } else if !first.is_durable && machine.durable().is_some() {
            ("durable", "a start would apply stored commands again")
        } else {
            return Ok(());
        };
        Err(io::Error::other(not_forwarded(method, self.name(), harm)))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Sessions => "Sessions",
            #[cfg(feature = "typed")]
            Self::Typed => TYPED,
        }
    }
}

impl Answers {
    fn of(machine: &dyn StateMachine) -> Result<Self, StartError> {
        Ok(Self {
            settings: at_start("settings", || Ok(machine.settings()))?,
            housekeeping: at_start("housekeeping", || Ok(machine.housekeeping()))?,
            newest_version: at_start("newest_version", || Ok(machine.newest_version()))?,
            has_filter: at_start("command_filter", || Ok(machine.command_filter().is_some()))?,
        })
    }
}

fn not_forwarded(method: &str, inner: &str, harm: &str) -> String {
    format!(
        "a wrapper around {inner} does not forward {method}, so {harm}: forward the call, or \
         implement ringraft::machine::Wrapper in place of StateMachine, which forwards all calls"
    )
}
