//! Tests that rings stay usable after a closure has panicked.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::{ManySender, Take, Waker, ring, ring_many};

/// Panics without the message that `panic!` prints.
fn fail() {
    resume_unwind(Box::new("on purpose"));
}

fn send_and_fail(sender: &ManySender<u64>) {
    let panic = catch_unwind(AssertUnwindSafe(|| {
        sender.try_send(|slot| {
            *slot = 99;
            fail();
        })
    }))
    .expect_err("the panic propagates");
    assert_eq!(panic.downcast_ref(), Some(&"on purpose"));
}

#[test]
fn after_a_panic_the_single_writer_fills_the_slot_again() {
    let (mut sender, mut receiver) = ring("panics", 2, || 0, Waker::none());
    sender.try_send(|slot| *slot = 1).unwrap();
    let sent = catch_unwind(AssertUnwindSafe(|| {
        sender.try_send(|slot| {
            *slot = 99;
            fail();
        })
    }));
    assert!(sent.is_err());
    assert_eq!(sender.gauge().sent(), 1);
    sender.try_send(|slot| *slot = 2).unwrap();
    let mut got = Vec::new();
    receiver.drain(8, |value| got.push(*value));
    assert_eq!(got, [1, 2]);
}

#[test]
fn after_a_panic_of_one_of_many_writers_its_slot_is_skipped() {
    let (sender, mut receiver) = ring_many("panics", 64, || 0, Waker::none());
    send_and_fail(&sender);
    sender.try_send(|slot| *slot = 1).unwrap();
    send_and_fail(&sender);
    sender.try_send(|slot| *slot = 2).unwrap();
    let mut got = Vec::new();
    assert_eq!(
        receiver.drain(2, |value| got.push(*value)),
        2,
        "skipped slots do not count towards the limit"
    );
    assert_eq!(got, [1, 2]);
    assert!(receiver.is_empty());
}

#[test]
fn a_reader_sees_the_slot_after_the_skipped_ones() {
    let (sender, mut receiver) = ring_many("panics", 64, || 0, Waker::none());
    send_and_fail(&sender);
    send_and_fail(&sender);
    sender.try_send(|slot| *slot = 7).unwrap();
    for _ in 0..2 {
        let mut front = None;
        let taken = receiver.drain_while(1, |value| {
            front = Some(*value);
            Take::Stop
        });
        assert_eq!((taken, front), (0, Some(7)));
    }
    assert_eq!(receiver.gauge().depth(), 1);
}

#[test]
fn panics_use_up_neither_slots_nor_handles() {
    let (sender, mut receiver) = ring_many("panics", 64, || 0, Waker::none());
    // More rounds than there are slots or handles, on one thread and thus on one handle first.
    for round in 0..500 {
        send_and_fail(&sender);
        sender.try_send(|slot| *slot = round).unwrap();
        let mut got = Vec::new();
        receiver.drain(8, |value| got.push(*value));
        assert_eq!(got, [round]);
    }
}

#[test]
fn after_a_panic_the_reader_continues_with_the_next_slot() {
    let (mut sender, mut receiver) = ring("panics", 4, || 0, Waker::none());
    for value in 1..=4 {
        sender.try_send(|slot| *slot = value).unwrap();
    }
    let drained = catch_unwind(AssertUnwindSafe(|| {
        receiver.drain(8, |value| {
            if *value == 2 {
                fail();
            }
        })
    }));
    assert!(drained.is_err());
    assert_eq!(sender.free_capacity(), 2);
    let mut got = Vec::new();
    receiver.drain(8, |value| got.push(*value));
    assert_eq!(got, [3, 4]);
}

#[test]
fn a_sender_used_while_its_thread_unwinds_still_sends() {
    struct SendOnDrop(ManySender<u64>);
    impl Drop for SendOnDrop {
        fn drop(&mut self) {
            self.0.try_send(|slot| *slot = 1).unwrap();
        }
    }
    let (sender, mut receiver) = ring_many("panics", 64, || 0, Waker::none());
    let send_on_drop = SendOnDrop(sender.clone());
    let failed = catch_unwind(AssertUnwindSafe(move || {
        let _send_on_drop = send_on_drop;
        fail();
    }));
    assert!(failed.is_err());
    sender.try_send(|slot| *slot = 2).unwrap();
    let mut got = Vec::new();
    receiver.drain(8, |value| got.push(*value));
    assert_eq!(got, [1, 2]);
}
