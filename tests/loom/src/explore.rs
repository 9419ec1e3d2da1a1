//! Runs two closures against each other in a model.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

thread_local! {
    /// The threads of a model share one thread of the system.
    static IS_SWAPPED: Cell<bool> = const { Cell::new(false) };
}

/// Checks that the executions of a model return these outcomes: each of them, and no other.
///
/// Loom remembers only the last access to an atomic, so it can miss an interleaving in which the
/// later thread loads a value and then changes it. Therefore each side of a race begins once.
pub(crate) fn explore<T: Debug + Ord + Send + 'static>(
    expected: impl IntoIterator<Item = T>,
    model: fn() -> T,
) {
    let outcomes = Arc::new(Mutex::new(BTreeSet::new()));
    for is_swapped in [false, true] {
        IS_SWAPPED.set(is_swapped);
        let outcomes = outcomes.clone();
        loom::model(move || {
            let outcome = model();
            outcomes.lock().unwrap().insert(outcome);
        });
    }
    assert_eq!(*outcomes.lock().unwrap(), BTreeSet::from_iter(expected));
}

/// Runs the closures on two threads, and returns their results.
pub(crate) fn race<S: 'static, A: 'static, B: 'static>(
    shared: &Rc<S>,
    one: impl FnOnce(&S) -> A + 'static,
    other: impl FnOnce(&S) -> B + 'static,
) -> (A, B) {
    let theirs = shared.clone();
    if IS_SWAPPED.get() {
        let one = loom::thread::spawn(move || one(&theirs));
        let other = other(shared);
        (one.join().unwrap(), other)
    } else {
        let other = loom::thread::spawn(move || other(&theirs));
        (one(shared), other.join().unwrap())
    }
}
