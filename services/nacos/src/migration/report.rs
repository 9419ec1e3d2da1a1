//! Works through many items, and tells the operator how far it is and what has failed.

use std::collections::BTreeSet;
use std::fmt::Arguments;
use std::io::Write;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::client::Failure;
use super::records::Name;

/// The items that are worked on at once. The source still serves its own clients.
const IN_FLIGHT: usize = 8;
/// The time between two lines of progress.
const INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Report<'a> {
    out: &'a mut dyn Write,
    problem_count: usize,
}

impl<'a> Report<'a> {
    pub(super) fn new(out: &'a mut dyn Write) -> Self {
        let problem_count = 0;
        Self { out, problem_count }
    }

    pub(super) fn line(&mut self, text: Arguments<'_>) {
        // The exit code tells the result, also if nobody reads this.
        let _ = writeln!(self.out, "{text}");
    }

    pub(super) fn problem(&mut self, text: Arguments<'_>) {
        self.problem_count += 1;
        self.line(format_args!("PROBLEM {text}"));
    }

    /// Does `work` for each name, and returns the results in the order of the names. A refusal is
    /// reported, and has no result.
    ///
    /// # Errors
    /// A server does not answer or is not ready, so that the other items would fail too.
    pub(super) async fn each<T, F>(
        &mut self,
        title: &str,
        names: &BTreeSet<Name>,
        work: impl Fn(Name) -> F,
    ) -> Result<Vec<(Name, T)>, String>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        let (mut waiting, mut running) = (names.iter(), JoinSet::new());
        let (mut results, mut shown_at) = (Vec::new(), Instant::now());
        loop {
            for name in waiting.by_ref().take(IN_FLIGHT - running.len()) {
                let (name, result) = (name.clone(), work(name.clone()));
                running.spawn(async { (name, result.await) });
            }
            let Some(joined) = running.join_next().await else {
                results.sort_by(|(one, _): &(Name, T), (other, _)| one.cmp(other));
                return Ok(results);
            };
            match joined.map_err(|error| error.to_string())? {
                (name, Ok(result)) => results.push((name, result)),
                (_, Err(failure)) if failure.is_temporary() => return Err(failure.into()),
                (name, Err(failure)) => {
                    self.problem(format_args!("{title}: {name}: {}", failure.text))
                }
            }
            if shown_at.elapsed() >= INTERVAL {
                shown_at = Instant::now();
                self.line(format_args!(
                    "{title}: {} of {}",
                    results.len(),
                    names.len()
                ));
            }
        }
    }

    pub(super) fn finish(&mut self) -> Result<(), String> {
        if self.problem_count > 0 {
            return Err(format!(
                "the servers differ: see the {} lines with PROBLEM. If the source has changed meanwhile, start the import again",
                self.problem_count
            ));
        }
        self.line(format_args!("all checksums are equal"));
        Ok(())
    }
}
