//! Works on many groups, several at a time: the loop behind `--all`.
//!
//! Standard output has each group's output in one piece, in the order of the groups. Progress and
//! the summary go to standard error. A terminal gets only these if the cluster has many groups.
//! After a failure no further group begins.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use ringraft::admin::AdminError;
use storage::lock::Mutex;

use super::{Failure, exit_code};
use crate::CliError;
use crate::out::Output;

/// The groups in progress unless `--parallel` says otherwise.
pub(crate) const PARALLEL: u8 = 8;
/// Each worker has a connection to each host, which serves 32 clients at a time.
const MAX_PARALLEL: i64 = 16;
/// How often progress is shown on a terminal, where each report replaces the last one.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
/// How often progress is shown in a log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Parses the value of `--parallel`.
pub(crate) fn parallel_parser() -> clap::builder::RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(1..=MAX_PARALLEL)
}

/// Runs `work` for each of the `jobs`, by group, on a thread for each of the `workers`.
/// `passed_over` is the number of groups that the command does not concern.
///
/// Of several failures it returns the one with the least certain outcome, and prints the others.
pub(crate) fn run<W: Send, J: Sync>(
    jobs: &BTreeMap<u32, J>,
    passed_over: usize,
    workers: impl IntoIterator<Item = W>,
    out: &mut Output,
    work: impl Fn(&mut W, u32, &J, &mut Output) -> Result<(), Failure> + Sync,
) -> Result<(), Failure> {
    run_or_postpone(
        jobs,
        passed_over,
        workers,
        out,
        |worker, group, job, out| work(worker, group, job, out).map(|()| true),
    )
}

/// [`run`] for work that returns false for a group that it leaves to a later call.
pub(crate) fn run_or_postpone<W: Send, J: Sync>(
    jobs: &BTreeMap<u32, J>,
    passed_over: usize,
    workers: impl IntoIterator<Item = W>,
    out: &mut Output,
    work: impl Fn(&mut W, u32, &J, &mut Output) -> Result<bool, Failure> + Sync,
) -> Result<(), Failure> {
    // `None` after a failure.
    let queue = Mutex::new(Some(jobs.iter().enumerate()));
    let lock = || queue.lock();
    let next = || lock().as_mut()?.next();
    let mut progress = Progress::new(jobs.len());
    let mut failures = BTreeMap::new();
    let mut printed = Ok(());
    let (sender, results) = channel();
    thread::scope(|scope| {
        for mut worker in workers.into_iter().take(jobs.len()) {
            let (sender, work, blank) = (sender.clone(), &work, out.in_memory());
            scope.spawn(move || {
                while let Some((position, (&group, job))) = next() {
                    let mut output = blank.in_memory();
                    let outcome = work(&mut worker, group, job, &mut output);
                    if outcome.is_err() {
                        lock().take();
                    }
                    let sent = sender.send((position, group, output, outcome));
                    sent.expect("the receiver outlives the workers");
                }
            });
        }
        drop(sender);
        let (mut outputs, mut next_position) = (BTreeMap::new(), 0);
        loop {
            match results.recv_timeout(TERMINAL_INTERVAL) {
                Ok((position, group, output, outcome)) => {
                    outputs.insert(position, output);
                    progress.done += usize::from(matches!(outcome, Ok(true)));
                    progress.postponed += usize::from(matches!(outcome, Ok(false)));
                    failures.extend(outcome.err().map(|it| (group, of_group(group, it))));
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            while let Some(output) = outputs.remove(&next_position) {
                next_position += 1;
                if printed.is_ok() && !out.summarises(jobs.len() + passed_over) {
                    progress.clear();
                    printed = out.append(&output).and_then(|()| out.flush());
                }
            }
            if printed.is_err() {
                lock().take();
            }
            progress.show();
        }
    });
    progress.clear();
    tell(summary(&progress, failures.len(), passed_over));
    printed?;
    let rank = |failure: &Failure| match failure {
        Failure::Admin(AdminError::Unknown(_)) => u8::MAX,
        Failure::Admin(error) => exit_code(error),
        Failure::Output(_) => 2,
    };
    let mut failures = Vec::from_iter(failures.into_values());
    failures.sort_by_key(rank);
    let worst = failures.pop();
    for failure in failures {
        match failure {
            Failure::Admin(error) => tell(format_args!("ringraft: {error}")),
            Failure::Output(CliError::Message(text)) => tell(format_args!("ringraft: {text}")),
            Failure::Output(CliError::OutputClosed) => {}
        }
    }
    worst.map_or(Ok(()), Err)
}

/// Prints a line for the operator. The work goes on if nobody reads it.
pub(crate) fn tell(line: impl std::fmt::Display) {
    let _ = writeln!(io::stderr(), "{line}");
}

fn summary(progress: &Progress, failed: usize, passed_over: usize) -> String {
    let Progress {
        done,
        postponed,
        total,
        ..
    } = *progress;
    let mut line = format!("{done} of {total} groups done");
    for (count, what) in [
        (failed, "failed"),
        (postponed, "put off"),
        (total - done - postponed - failed, "not begun"),
        (passed_over, "not concerned"),
    ] {
        if count > 0 {
            line += &format!(", {count} {what}");
        }
    }
    if done + postponed < total {
        line += "; the same command continues";
    }
    line
}

/// Lets a text begin with its group.
pub(super) fn name_group(group: u32, text: String) -> String {
    if text.starts_with(&format!("group {group} ")) {
        text
    } else {
        format!("group {group}: {text}")
    }
}

/// Lets a failure name its group.
fn of_group(group: u32, failure: Failure) -> Failure {
    let name = |text| name_group(group, text);
    match failure {
        Failure::Admin(error) => Failure::Admin(match error {
            AdminError::Unfit(error) => AdminError::Refused(name(error.to_string())),
            AdminError::Refused(text) => AdminError::Refused(name(text)),
            AdminError::Unreachable(text) => AdminError::Unreachable(name(text)),
            AdminError::Unknown(text) => AdminError::Unknown(name(text)),
            AdminError::TimedOut(text) => AdminError::TimedOut(name(text)),
            other => other,
        }),
        Failure::Output(CliError::Message(text)) => CliError::Message(name(text)).into(),
        closed @ Failure::Output(CliError::OutputClosed) => closed,
    }
}

/// The count of finished groups, on standard error.
struct Progress {
    done: usize,
    postponed: usize,
    total: usize,
    is_terminal: bool,
    shown: Instant,
    /// The terminal's last line has a report.
    is_visible: bool,
}

impl Progress {
    fn new(total: usize) -> Self {
        Self {
            done: 0,
            postponed: 0,
            total,
            is_terminal: io::stderr().is_terminal(),
            shown: Instant::now(),
            is_visible: false,
        }
    }

    fn show(&mut self) {
        let Self { done, total, .. } = *self;
        if self.is_terminal && self.shown.elapsed() >= TERMINAL_INTERVAL {
            let _ = write!(io::stderr(), "\r{done} of {total} groups done so far");
            self.is_visible = true;
        } else if self.shown.elapsed() >= LOG_INTERVAL {
            tell(format_args!("{done} of {total} groups done so far"));
        } else {
            return;
        }
        self.shown = Instant::now();
    }

    fn clear(&mut self) {
        if std::mem::take(&mut self.is_visible) {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;

    fn jobs(count: u32) -> BTreeMap<u32, ()> {
        (0..count).map(|group| (group, ())).collect()
    }

    #[test]
    fn as_many_groups_as_workers_are_in_progress_and_their_output_keeps_its_order() {
        let (barrier, running) = (Barrier::new(4), AtomicUsize::new(0));
        let mut out = Output::new().in_memory();
        let outcome = run(&jobs(12), 0, [(); 4], &mut out, |(), group, (), out| {
            assert!(running.fetch_add(1, SeqCst) < 4);
            out.line(group)?;
            barrier.wait();
            running.fetch_sub(1, SeqCst);
            Ok(out.line(group)?)
        });
        assert!(outcome.is_ok());
        let lines = (0..12).map(|group| format!("{group}\n{group}\n"));
        assert_eq!(out.text(), lines.collect::<String>());
    }

    #[test]
    fn no_group_begins_after_a_failure_and_an_unknown_outcome_decides_the_exit_code() {
        let (barrier, begun) = (Barrier::new(3), AtomicUsize::new(0));
        let mut out = Output::new().in_memory();
        let outcome = run(&jobs(9), 0, [(); 3], &mut out, |(), group, (), _| {
            begun.fetch_add(1, SeqCst);
            barrier.wait();
            let errors = [
                AdminError::Refused,
                AdminError::Unknown,
                AdminError::TimedOut,
            ];
            Err(errors[group as usize]("why".into()).into())
        });
        assert_eq!(begun.into_inner(), 3);
        let unknown = AdminError::Unknown("group 1: why".into());
        assert_matches!(outcome, Err(Failure::Admin(error)) if error == unknown);
    }
}
