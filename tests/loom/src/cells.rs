//! Models of the commit bound, of the mailbox, and of a session's window.

use std::rc::Rc;

use loom::cell::Cell;

use crate::commit_bound::{Bound, CommitBound};
use crate::explore::{explore, race};
use crate::mailbox::Mailbox;
use crate::window::Window;

#[test]
fn a_commit_bound_never_has_the_index_of_an_earlier_round() {
    fn of(at_us: u64, index: u64) -> Bound {
        Bound { at_us, index }
    }
    let outcomes = [None, Some(of(1, 10)), Some(of(1, 20)), Some(of(2, 20))];
    explore(outcomes, || {
        let confirm = |bound: &CommitBound| {
            bound.set(of(1, 10));
            bound.set(of(2, 20));
        };
        race(&Rc::default(), CommitBound::get, confirm).0
    });
}

#[test]
fn a_mailbox_hands_a_value_over_whole_and_once() {
    explore(
        [(None, Some(2)), (Some(1), Some(2)), (Some(2), None)],
        || {
            let mailbox = Rc::new(Mailbox::new());
            let take = |mailbox: &Mailbox<Cell<u32>>| mailbox.take().map(|value| value.get());
            let (taken, ()) = race(&mailbox, take, |mailbox| {
                for number in [1, 2] {
                    let value = Box::new(Cell::new(0));
                    value.set(number);
                    mailbox.put(value);
                }
            });
            (taken, take(&mailbox))
        },
    );
}

#[test]
fn a_window_passes_two_numbers_that_are_finished_at_the_same_time() {
    explore([3], || {
        let window = Rc::new(Window::new(2));
        window.take(2).unwrap();
        let finish = |sequence| {
            move |window: &Window| {
                window.finish(sequence);
                window.advance()
            }
        };
        let (first, second) = race(&window, finish(1), finish(2));
        assert!(first || second, "nobody would serve the queue");
        window.acked_below()
    });
}

#[test]
fn a_window_hands_out_each_free_number_once() {
    explore([(Some(1), None), (None, Some(1))], || {
        let take = |window: &Window| window.take(1);
        race(&Rc::new(Window::new(1)), take, take)
    });
}
