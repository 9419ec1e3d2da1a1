//! Overlaps the waits for the disk in a step that concerns many logs. A disk serves many flushes at
//! a time, and a file system commits its own journal once for all that wait.

use std::thread;

pub use crate::backend::pool::MAX_THREADS;
use crate::backend::reserve::Share;
use crate::backend::{Dir, affinity, job};
use crate::lock::Mutex;

/// Calls `run` for each item on at most `threads` threads, one of which is the caller's. Returns
/// when all calls have ended. With one thread it keeps the order, and does not allocate.
///
/// # Errors
/// The first error that has occurred. No call begins after it.
pub fn try_for_each<T, E: Send>(
    threads: usize,
    mut items: impl ExactSizeIterator<Item = T> + Send,
    run: impl Fn(T) -> Result<(), E> + Sync,
) -> Result<(), E> {
    let threads = threads.min(items.len()).min(MAX_THREADS);
    if threads <= 1 {
        return items.try_for_each(run);
    }
    let left = Mutex::new(Ok(items));
    let lock = || left.lock();
    let next = || lock().as_mut().ok()?.next();
    // A further thread leaves its items to the others when the process has run out of descriptors.
    let work = |share: Option<Share>| {
        let next = || (!share.as_ref().is_some_and(Share::is_lost)).then(next)?;
        if let Err(error) = job::run(|| std::iter::from_fn(next).try_for_each(&run))
            && let left @ Ok(_) = &mut *lock()
        {
            *left = Err(error);
        }
    };
    let has_more = || lock().as_ref().is_ok_and(|items| items.len() > 1);
    thread::scope(|scope| {
        let further = (1..threads).take_while(|_| has_more());
        for share in further.map_while(|_| Share::of_thread()) {
            // If the system refuses a thread, the others take its items.
            let thread = thread::Builder::new().name("ringraft-io".into());
            let _ = thread.spawn_scoped(scope, affinity::unpinned(move || work(Some(share))));
        }
        work(None);
    });
    let left = left.into_inner();
    left.map(drop)
}

/// Like [`try_for_each`], for calls that wait for the disk of `dir`. If that is simulated, they run
/// in order on the caller's thread, and only their times overlap.
pub(crate) fn try_for_each_on<T, E: Send>(
    dir: &impl Dir,
    threads: usize,
    mut items: impl ExactSizeIterator<Item = T> + Send,
    run: impl Fn(T) -> Result<(), E> + Sync,
) -> Result<(), E> {
    let Some(queue) = dir.simulated_queue() else {
        return try_for_each(threads, items, run);
    };
    let mut free_us = vec![queue.now_us(); threads.clamp(1, MAX_THREADS)];
    let outcome = items.try_for_each(|item| {
        let first_us = free_us.iter_mut().min().expect("there is a thread");
        queue.switch_thread(*first_us);
        let outcome = run(item);
        *first_us = queue.now_us();
        outcome
    });
    queue.block_until(free_us.into_iter().fold(0, u64::max));
    outcome
}

/// Like [`try_for_each`], for calls that cannot fail.
pub fn for_each<T>(
    threads: usize,
    items: impl ExactSizeIterator<Item = T> + Send,
    run: impl Fn(T) + Sync,
) {
    let Ok(()) = try_for_each(threads, items, |item| {
        run(item);
        Ok::<_, std::convert::Infallible>(())
    });
}
