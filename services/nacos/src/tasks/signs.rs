//! Reports the signs of life to the leader (`common::signs`): the beats of instances, and this
//! server's incarnation, which stands for all its connections.

use std::sync::Arc;
use std::time::{Duration, Instant};

use common::signs::Reporter;
use tokio::time::sleep;

use crate::app::App;

/// A beat is confirmed after about three of these.
const PERIOD: Duration = Duration::from_millis(100);
/// The kinds of lists in a report.
const BEATS: u8 = 1;
const INCARNATION: u8 = 2;

/// Runs as long as the server.
pub(crate) async fn report(app: Arc<App>, mut reporter: Reporter) {
    let beats = &app.naming.beats;
    loop {
        let now = Instant::now();
        let taken = std::mem::take(&mut *beats.taken());
        reporter.add(BEATS, taken.into_iter().map(u64::to_le_bytes));
        reporter.add(INCARNATION, [app.connections.incarnation.to_le_bytes()]);
        reporter.report(now);
        reporter.poll(|_, list| {
            match list {
                [BEATS, keys @ ..] => beats.heard().registrations.extend(numbers(keys)),
                [INCARNATION, keys @ ..] => beats.heard().incarnations.extend(numbers(keys)),
                _ => {}
            }
            Vec::new()
        });
        // A server that is behind may report a registration that was replaced.
        let confirmed = if reporter.has_peers() {
            reporter.confirmed().min(reporter.current())
        } else {
            now
        };
        beats.confirmed.send_replace(confirmed);
        sleep(PERIOD).await;
    }
}

fn numbers(keys: &[u8]) -> impl Iterator<Item = u64> {
    keys.as_chunks().0.iter().copied().map(u64::from_le_bytes)
}
