//! The table of requests without a node: which callers are woken, and when.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};

use ringbuf::Receiver;

use crate::error::{ProposeError, RequestError};
use crate::request::completion_queue::CompletionQueue;
use crate::request::failure::Failure;
use crate::request::latency::Hops;
use crate::request::own_thread::{Current, HostNumber};
use crate::request::pending::Pending;
use crate::request::sinks::{Answered, Sinks};
use crate::request::table::{Caller, Table};
use crate::request::token::{Reply, Token};
use crate::util::clock::Clock;

const SLOTS: usize = 64;

fn table() -> (Arc<Table>, Receiver<Answered>) {
    let (sinks, replied) = Sinks::new(SLOTS, ringbuf::Waker::none());
    let hops = Arc::new(Hops::new(Clock::system()));
    (
        Arc::new(Table::new(
            HostNumber::next(),
            SLOTS,
            64,
            0,
            sinks,
            hops,
            ringbuf::Waker::none(),
        )),
        replied,
    )
}

fn request(table: &Arc<Table>) -> Pending {
    let token = table
        .take(Caller::default(), 0, u64::MAX, b"")
        .expect("a slot is free");
    Pending::new(table.clone(), token)
}

/// A waker that counts.
#[derive(Default)]
struct Count(AtomicUsize);

impl Wake for Count {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

#[test]
fn a_callback_that_is_woken_early_waits_for_its_answer() {
    let (table, _replied) = table();
    let pending = request(&table);
    let token = pending.token;
    let heard = Arc::new(Mutex::new(Vec::new()));
    let hear = heard.clone();
    pending.on_complete(move |answer| hear.lock().expect("no panic").push(answer));
    for _ in 0..3 {
        // As by a stage that answered the slot's previous generation and wakes its caller only now.
        table.slots[token.slot()].waker.wake();
        assert!(heard.lock().expect("no panic").is_empty());
    }
    table.complete(token, Ok(7), b"seven");
    for _ in 0..3 {
        table.deliver(token);
    }
    let heard = heard.lock().expect("no panic");
    let reply = Reply {
        index: 7,
        bytes: b"seven".to_vec(),
    };
    assert_eq!(*heard, [Ok(reply)], "once");
    assert_eq!(table.taken(), 0);
}

#[test]
fn wake_ups_from_many_threads_run_a_callback_once_and_after_its_answer() {
    let (table, _replied) = table();
    for round in 0..2000 {
        let pending = request(&table);
        let token = pending.token;
        let (answered, called) = (Arc::new(AtomicBool::new(false)), Arc::new(Count::default()));
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    while called.0.load(Ordering::SeqCst) == 0 {
                        table.slots[token.slot()].waker.wake();
                        std::thread::yield_now();
                    }
                });
            }
            let (see, call) = (answered.clone(), called.clone());
            pending.on_complete(move |answer| {
                assert!(see.load(Ordering::SeqCst) && answer.is_ok());
                call.wake();
            });
            answered.store(true, Ordering::SeqCst);
            table.complete(token, Ok(round), b"");
            table.deliver(token);
        });
        assert_eq!(called.0.load(Ordering::SeqCst), 1, "round {round}");
    }
    assert_eq!(table.taken(), 0);
}

#[test]
fn a_callback_that_has_run_leaves_no_waker_in_its_slot() {
    let (table, _replied) = table();
    for is_early in [true, false] {
        let pending = request(&table);
        let token = pending.token;
        let kept = Arc::new(());
        let held = kept.clone();
        if is_early {
            table.complete(token, Ok(1), b"");
        }
        pending.on_complete(move |_| drop(held));
        if !is_early {
            table.complete(token, Ok(1), b"");
            table.deliver(token);
        }
        assert_eq!(Arc::strong_count(&kept), 1);
        assert_eq!(Arc::strong_count(&table), 1, "no cycle keeps the table");
    }
}

#[test]
fn an_old_token_does_not_reach_a_later_request_of_its_slot() {
    let slots = ringbuf::MIN_MANY_CAPACITY;
    let table = |first_generation| {
        let (sinks, _) = Sinks::new(slots, ringbuf::Sleeper::new(|| ()).waker());
        let hops = Arc::new(Hops::new(Clock::system()));
        Table::new(
            HostNumber::next(),
            slots,
            16,
            first_generation,
            sinks,
            hops,
            ringbuf::Waker::none(),
        )
    };
    let take = |table: &Table| {
        table
            .take(Caller::default(), 0, u64::MAX, &[])
            .expect("a slot")
    };
    // One life goes through its first generations, the other begins 2^32 later.
    let old = take(&table(0));
    let table = table(u32::MAX);
    let mut seen = Vec::new();
    for _ in 0..2 * slots {
        let token = take(&table);
        assert!(!seen.contains(&token) && token != old, "{token:?}");
        table.complete(old, Ok(1), &[]);
        assert!(table.is_open(token), "answered by {old:?}");
        assert!(table.cancel(token));
        seen.push(token);
    }
}

/// A server makes its next request when it has an answer. That may be answered before the queue's
/// batch has ended.
#[test]
fn a_queue_has_capacity_for_the_answers_that_arrive_while_it_is_read() {
    let (table, _replied) = table();
    let mut queue = CompletionQueue::open(table.clone(), 0, || ()).expect("a place is free");
    let sink = queue.id().sink;
    let answer = |tag| {
        let caller = Caller {
            sink,
            tag,
            is_read: false,
        };
        let token = table.take(caller, 0, u64::MAX, b"");
        table.complete(token.expect("a slot is free"), Ok(1), b"");
    };
    let (mut made, all) = (SLOTS as u64, 2 * SLOTS as u64);
    (0..made).for_each(answer);
    let mut tags = Vec::new();
    while tags.len() < all as usize {
        let before = tags.len();
        queue.drain(usize::MAX, |completion| {
            tags.push(completion.tag);
            // The slot of an answer is free once its callback has returned.
            if tags.len() > 1 && made < all {
                answer(made);
                made += 1;
            }
        });
        assert!(tags.len() > before, "{before} of {all} answers arrived");
    }
    assert!(tags.into_iter().eq(0..all));
}

#[test]
fn a_completed_request_does_not_touch_the_next_one_in_its_slot() {
    let (table, _replied) = table();
    let ignored = Waker::from(Arc::new(Count::default()));
    // Each slot once, and all of their futures kept.
    let mut old: Vec<Pending> = (0..SLOTS)
        .map(|_| {
            let mut pending = request(&table);
            table.complete(pending.token, Ok(1), b"");
            let polled = Pin::new(&mut pending).poll(&mut Context::from_waker(&ignored));
            assert!(polled.is_ready());
            pending
        })
        .collect();
    let mut next = request(&table);
    let woken = Arc::new(Count::default());
    let waker = Waker::from(woken.clone());
    let mut context = Context::from_waker(&waker);
    assert!(Pin::new(&mut next).poll(&mut context).is_pending());
    for pending in &mut old {
        let again = catch_unwind(AssertUnwindSafe(|| {
            let _ = Pin::new(pending).poll(&mut Context::from_waker(&ignored));
        }));
        assert!(again.is_err(), "a used-up future says so");
    }
    drop(old);
    table.complete(next.token, Ok(2), b"");
    table.deliver(next.token);
    assert_eq!(woken.0.load(Ordering::SeqCst), 1);
    assert!(Pin::new(&mut next).poll(&mut context).is_ready());
}

#[test]
fn a_dropped_future_removes_its_waker() {
    let (table, _replied) = table();
    for is_answered in [false, true] {
        let task = Arc::new(Count::default());
        let waker = Waker::from(task.clone());
        let mut pending = request(&table);
        let token = pending.token;
        assert!(
            Pin::new(&mut pending)
                .poll(&mut Context::from_waker(&waker))
                .is_pending()
        );
        drop(waker);
        if is_answered {
            table.complete(token, Ok(1), b"");
        }
        drop(pending);
        assert_eq!(Arc::strong_count(&task), 1);
    }
}

#[test]
fn a_request_that_expires_before_it_is_sent_is_answered_once() {
    let (table, mut replied) = table();
    let token = table
        .take(Caller::default(), 0, 10, b"")
        .expect("a slot is free");
    assert_eq!(table.expire(100), 1);
    assert!(!table.cancel(token), "it has its answer");
    assert_eq!(table.taken(), 1, "the slot belongs to the caller");
    assert_eq!(replied.drain(usize::MAX, |_| ()), 1);
    let answer = Pending::<ProposeError>::new(table.clone(), token).wait();
    assert_eq!(answer, Err(ProposeError::Unknown));
    assert_eq!(table.taken(), 0);
}

/// The caller is told a prefix, so the requests before an expired one need an answer, too.
#[test]
fn a_request_that_expires_before_its_run_is_refused_leaves_no_gap() {
    let (table, _replied) = table();
    let mut queue = CompletionQueue::open(table.clone(), 0, || ()).expect("a place is free");
    let sink = queue.id().sink;
    let tokens = [0, 1, 2, 3].map(|tag| {
        table
            .take_run(sink, [tag].into_iter(), 0, 10)
            .expect("a free slot")
            .0
    });
    assert_eq!(table.next_expiry_us(), 10);
    table.complete(tokens[1], Err(Failure::TimedOut), &[]);
    assert_eq!(table.cancel_many(&tokens), 2);
    let mut answers = Vec::new();
    queue.drain(usize::MAX, |answer| {
        answers.push((answer.tag, answer.result))
    });
    let failed = |tag, error| (tag, Err(RequestError::Propose(error)));
    let expected = [
        failed(1, ProposeError::Unknown),
        failed(0, ProposeError::Busy),
    ];
    assert_eq!((answers, table.taken()), (expected.into(), 0));
}

/// The reply stage, which notifies for threads without user code, may be gone by then.
#[test]
fn a_queue_is_notified_of_the_answers_at_the_end_and_after_it() {
    let (table, _replied) = table();
    let count = Arc::new(AtomicUsize::new(0));
    let counts = count.clone();
    let notify = move || _ = counts.fetch_add(1, Ordering::Relaxed);
    let mut queue = CompletionQueue::open(table.clone(), 0, notify).expect("a place is free");
    let caller = Caller {
        sink: queue.id().sink,
        ..Caller::default()
    };
    let _consensus = Current::of(table.host(), false).enter();
    let take = || table.take(caller, 0, u64::MAX, b"").expect("a free slot");
    take();
    queue.sleep(|| table.abandon_all(false));
    assert_eq!(count.load(Ordering::Relaxed), 1);
    assert_eq!(queue.drain(2, |_| ()), 1);
    let late = take();
    queue.sleep(|| table.complete(late, Err(Failure::TimedOut), &[]));
    assert_eq!(count.load(Ordering::Relaxed), 2);
}

/// A table whose next run may be long, and a queue.
fn for_runs() -> (Arc<Table>, CompletionQueue) {
    let (table, _replied) = table();
    let all = Vec::from_iter(
        (0..SLOTS).map(|_| table.take(Caller::default(), 0, u64::MAX, b"").unwrap()),
    );
    assert_eq!(table.cancel_many(&all), 0);
    let queue = CompletionQueue::open(table.clone(), 0, || ()).expect("a place is free");
    (table, queue)
}

fn run_of_four(table: &Table, queue: &CompletionQueue, tag: u64) -> Token {
    let tags = [0, 1, 2, 3].into_iter().map(|at| tag + at);
    let (token, count) = table.take_run(queue.id().sink, tags, 0, 10).unwrap();
    assert_eq!(count, 4);
    token
}

fn answers(queue: &mut CompletionQueue, limit: usize) -> Vec<(u64, Option<u64>)> {
    let mut answers = Vec::new();
    queue.drain(limit, |it| answers.push((it.tag, it.result.ok())));
    answers
}

#[test]
fn a_slow_command_of_a_run_delays_no_earlier_answer_and_expires_with_the_later_ones() {
    let (table, mut queue) = for_runs();
    let run = run_of_four(&table, &queue, 0);
    assert_eq!(table.taken(), 4);
    for (at, index) in [(0, 7), (1, 8), (1, 99)] {
        table.complete(run.at(at), Ok(index), b"");
    }
    assert_eq!(
        (answers(&mut queue, 1), table.taken()),
        (vec![(0, Some(7))], 3)
    );
    assert!(!queue.sleep(|| ()));
    table.expire(10);
    table.complete(run.at(2), Ok(9), b"");
    assert_eq!(
        (answers(&mut queue, 9), table.taken()),
        (vec![(1, Some(8)), (2, None), (3, None)], 0)
    );
}

#[test]
fn a_late_answer_to_a_run_reaches_no_later_request() {
    let (table, mut queue) = for_runs();
    let old = run_of_four(&table, &queue, 0);
    table.expire(10);
    assert_eq!(answers(&mut queue, 9).len(), 4);
    (0..SLOTS / 4).for_each(|_| _ = run_of_four(&table, &queue, 0));
    (0..4).for_each(|at| table.complete(old.at(at), Ok(1), b""));
    table.fail(old, Failure::Busy);
    assert_eq!(answers(&mut queue, 9), []);
}

#[test]
fn a_refused_command_does_not_let_the_replies_of_its_run_overtake() {
    let (table, mut queue) = for_runs();
    let [first, second] = [0, 10].map(|tag| run_of_four(&table, &queue, tag));
    table.complete(second, Err(Failure::TooLarge { max: 1 }), b"");
    table.complete(first.at(3), Ok(7), b"");
    table.complete(second.at(1), Ok(8), b"");
    assert_eq!(
        answers(&mut queue, 9),
        [(3, Some(7)), (10, None), (11, Some(8))]
    );
}

#[test]
fn a_run_is_freed_after_a_panic_of_its_reader_and_without_its_queue() {
    let (table, mut queue) = for_runs();
    let run = run_of_four(&table, &queue, 0);
    (0..2).for_each(|at| table.complete(run.at(at), Ok(1), b""));
    assert!(catch_unwind(AssertUnwindSafe(|| queue.drain(9, |_| panic!("on purpose")))).is_err());
    table.complete(run.at(2), Ok(1), b"");
    assert_eq!(table.taken(), 3);
    drop(queue);
    table.complete(run.at(3), Ok(1), b"");
    assert_eq!(table.taken(), 0);
}

#[test]
fn each_command_of_a_run_gets_one_answer_while_two_threads_answer() {
    let (table, mut queue) = for_runs();
    for _ in 0..200 {
        let runs = Vec::from_iter(
            (0..SLOTS as u64)
                .step_by(4)
                .map(|tag| run_of_four(&table, &queue, tag)),
        );
        let mut tags = Vec::new();
        std::thread::scope(|scope| {
            let applies = scope.spawn(|| {
                (0..SLOTS)
                    .for_each(|at| table.complete(runs[at / 4].at(at % 4), Ok(at as u64), b""))
            });
            let expires = scope.spawn(|| table.expire(10));
            while !(applies.is_finished() && expires.is_finished()) {
                tags.extend(answers(&mut queue, 3));
                std::thread::yield_now();
            }
        });
        tags.extend(answers(&mut queue, SLOTS));
        tags.sort_unstable();
        assert!(
            tags.iter()
                .all(|(tag, index)| index.is_none_or(|it| it == *tag))
        );
        assert!(tags.iter().map(|it| it.0).eq(0..SLOTS as u64) && table.taken() == 0);
    }
}
