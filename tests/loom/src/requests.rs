//! Models of the request table, its callers and completion queues, and the read guards.
//!
//! Each model names its possible outcomes. Besides, it fails if two threads use an answer without
//! an order, if a slot is freed twice or never, or if a thread waits forever.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake};

use crate::event::notifier::Changes;
use crate::explore::{explore, race};
use crate::reply::ReplyStage;
use crate::request::failure::Failure::{self, Dropped, Stopped, TimedOut};
use crate::request::group_queue::GroupQueue;
use crate::request::latency::Hops;
use crate::request::own_thread::{Current, HostNumber};
use crate::request::pending::{FromReply, Pending};
use crate::request::read_guard::ReadGuard;
use crate::request::sinks::{SinkId, Sinks};
use crate::request::table::joint::{Answers, Contended, Contents, Joint};
use crate::request::table::run::Replies;
use crate::request::table::{Caller, Table};
use crate::request::token::{Reply, Token};
use crate::{Sleeper, Waker};

/// The smallest table.
const SLOTS: usize = 4;
const DEADLINE_US: u64 = 10;

/// The index of a reply, which is its only byte too.
type Outcome = Result<u64, Failure>;

struct Node {
    table: Arc<Table>,
    reply_stage: RefCell<ReplyStage>,
    capacity: usize,
}

impl Node {
    /// With capacity for one request, the next one has to reuse its slot.
    fn with_capacity(capacity: usize) -> Rc<Self> {
        Self::new(capacity, Waker::none())
    }

    fn new(capacity: usize, reply_stage: Waker) -> Rc<Self> {
        let (sinks, replied) = Sinks::new(SLOTS, reply_stage);
        let table = Table::new(
            HostNumber::next(),
            SLOTS,
            0,
            0,
            sinks,
            Arc::new(Hops),
            Waker::none(),
        );
        let table = Arc::new(table);
        // Loom does not see the `OnceLock` that publishes slots which are made later.
        table.preallocate();
        if capacity < SLOTS {
            table.slots.take(SLOTS - capacity).unwrap();
        }
        let reply_stage = RefCell::new(ReplyStage {
            table: table.clone(),
            replied,
            changes: Arc::new(Changes),
        });
        Rc::new(Self {
            table,
            reply_stage,
            capacity,
        })
    }

    fn try_request(&self) -> Option<(Token, Pending)> {
        let token = self
            .table
            .take(Caller::default(), 0, DEADLINE_US, b"query")?;
        Some((token, Pending::new(self.table.clone(), token)))
    }

    fn request(&self) -> (Token, Pending) {
        self.try_request().expect("a slot is free")
    }

    /// Proposes commands with the tags from 1 on. Several of them are a run.
    fn propose_to(&self, queue: SinkId, count: u32) -> Token {
        let tags = (1..count + 1).map(u64::from);
        let (first, taken) = self.table.take_run(queue, tags, 0, DEADLINE_US).unwrap();
        assert_eq!(taken, count as usize);
        first
    }

    fn reply(&self, token: Token, index: u64) {
        self.table.complete(token, Ok(index), &[index as u8]);
    }

    /// Gives each command its tag as the index.
    fn reply_to_run(&self, first: Token, count: usize) {
        let mut replies = Replies::new(&self.table);
        for tag in 1..=count {
            replies.reply(first.at(tag - 1), tag as u64, &[tag as u8]);
        }
    }

    fn expire(&self) {
        self.table.expire(DEADLINE_US);
    }

    fn deliver(&self) {
        self.reply_stage.borrow_mut().poll();
    }

    fn queue(&self) -> (GroupQueue, Arc<Flag>) {
        let notified = Arc::<Flag>::default();
        let queue = GroupQueue::open(self.table.clone(), 0, 0, notified.setter());
        (queue.unwrap(), notified)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            assert_eq!(
                self.table.free_slots(),
                self.capacity,
                "all slots are freed"
            );
        }
    }
}

/// Records a wake-up. Loom does not see it, so it orders nothing.
#[derive(Default)]
struct Flag(AtomicBool);

impl Flag {
    fn setter(self: &Arc<Self>) -> impl Fn() + use<> {
        let flag = self.clone();
        move || flag.wake_by_ref()
    }

    fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn outcome(answer: Result<Reply, Failure>) -> Outcome {
    let reply = answer?;
    assert_eq!(reply.bytes, [reply.index as u8]);
    Ok(reply.index)
}

fn drain(queue: &mut GroupQueue) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    queue.drain(usize::MAX, |answer| {
        if let Ok(index) = answer.result {
            assert_eq!((answer.tag, answer.reply), (index, &[index as u8][..]));
        }
        outcomes.push(answer.result);
    });
    outcomes
}

#[test]
fn a_reply_wakes_the_thread_that_waits() {
    explore([Ok(1)], || {
        let node = Node::with_capacity(1);
        let (token, pending) = node.request();
        let answer = move |node: &Node| {
            node.reply(token, 1);
            node.deliver();
        };
        outcome(race(&node, |_| pending.wait(), answer).0)
    });
}

#[test]
fn a_timeout_wakes_the_thread_without_the_reply_stage() {
    explore([Err(TimedOut)], || {
        let node = Node::with_capacity(1);
        let (_, pending) = node.request();
        outcome(race(&node, |_| pending.wait(), Node::expire).0)
    });
}

#[test]
fn a_task_gets_the_reply_or_is_woken() {
    explore([Poll::Pending, Poll::Ready(Ok(1))], || {
        let node = Node::with_capacity(1);
        let (token, mut pending) = node.request();
        let woken = Arc::<Flag>::default();
        let waker = woken.clone().into();
        let poll = move |_: &Node| {
            let polled = Pin::new(&mut pending).poll(&mut Context::from_waker(&waker));
            (polled, pending)
        };
        let ((polled, _pending), ()) = race(&node, poll, move |node| {
            node.reply(token, 1);
            node.deliver();
        });
        assert!(polled.is_ready() || woken.is_set());
        polled.map(outcome)
    });
}

/// The second reply may find the ring full.
#[test]
fn a_callback_runs_once_despite_a_late_wake_up_for_its_slot() {
    explore([vec![Ok(2)]], || {
        let node = Node::with_capacity(1);
        let (token, first) = node.request();
        node.reply(token, 1);
        let (sender, answers) = mpsc::channel();
        let reuse = move |node: &Node| {
            drop(first);
            let (token, second) = node.request();
            second.on_complete(move |answer| sender.send(answer).unwrap());
            node.reply(token, 2);
        };
        race(&node, reuse, Node::deliver);
        node.deliver();
        answers.try_iter().map(outcome).collect()
    });
}

#[test]
fn a_reply_races_with_a_drop_and_the_next_request() {
    explore([None, Some(Ok(2))], || {
        let node = Node::with_capacity(1);
        let (token, pending) = node.request();
        let reuse = |node: &Node| {
            drop(pending);
            node.try_request()
        };
        let (token, next) = race(&node, reuse, move |node| node.reply(token, 1)).0?;
        node.reply(token, 2);
        Some(outcome(next.wait()))
    });
}

#[test]
fn a_reply_races_with_a_timeout_and_never_answers_the_next_request() {
    explore([Ok(1), Err(TimedOut)], || {
        let node = Node::with_capacity(1);
        let (token, pending) = node.request();
        let reuse = |node: &Node| {
            node.expire();
            (pending.wait(), node.request())
        };
        let ((first, (token, next)), ()) = race(&node, reuse, move |node| {
            node.reply(token, 1);
            node.deliver();
        });
        node.reply(token, 2);
        assert_eq!(outcome(next.wait()), Ok(2));
        outcome(first)
    });
}

#[test]
fn a_reply_and_a_timeout_free_a_dropped_request_once() {
    explore([1], || {
        let node = Node::with_capacity(1);
        let (token, _) = node.request();
        race(&node, Node::expire, move |node| node.reply(token, 1));
        node.table.free_slots()
    });
}

#[test]
fn a_request_that_was_not_sent_is_taken_back_or_expires() {
    explore([None, Some(Err(TimedOut))], || {
        let node = Node::with_capacity(1);
        let take_back = |node: &Node| {
            let token = node
                .table
                .take(Caller::default(), 0, DEADLINE_US, b"")
                .unwrap();
            (!node.table.cancel(token)).then(|| node.table.collect(token))
        };
        race(&node, take_back, Node::expire).0.map(outcome)
    });
}

#[test]
fn a_query_is_taken_while_its_read_expires() {
    explore([None, Some(b"query".to_vec())], || {
        let node = Node::with_capacity(1);
        let (token, pending) = node.request();
        let ((), query) = race(&node, Node::expire, move |node| {
            let mut query = Vec::new();
            node.table.take_query(token, &mut query).then_some(query)
        });
        assert_eq!(pending.wait(), Err(TimedOut));
        query
    });
}

/// Races a call for a request against its end, and returns the next request in its slot.
fn reuse_during(node: &Rc<Node>, call: fn(&Table, Token)) -> (Token, Pending) {
    let (token, pending) = node.request();
    let reuse = move |node: &Node| {
        node.table.fail(token, TimedOut);
        drop(pending);
        node.request()
    };
    race(node, reuse, move |node| call(&node.table, token)).0
}

/// `Dropped` promises that a command is never applied, and the next one is yet to be sent.
#[test]
fn the_next_request_does_not_inherit_a_term() {
    explore([Ok(2)], || {
        let node = Node::with_capacity(1);
        let (token, next) = reuse_during(&node, |table, token| table.sent(token, 1));
        node.table.fail_dropped_before(2);
        node.reply(token, 2);
        outcome(next.wait())
    });
}

#[test]
fn the_next_request_keeps_its_timeout() {
    explore([Err(TimedOut)], || {
        let node = Node::with_capacity(1);
        let (token, next) = reuse_during(&node, Table::clear_deadline);
        node.expire();
        node.reply(token, 2);
        outcome(next.wait())
    });
}

#[test]
fn a_new_term_drops_only_the_requests_of_earlier_ones() {
    explore([(Ok(1), Ok(2)), (Err(Dropped), Ok(2))], || {
        let node = Node::with_capacity(1);
        let (token, pending) = node.request();
        node.table.sent(token, 1);
        let reuse = move |node: &Node| {
            node.reply(token, 1);
            let first = pending.wait();
            let (token, next) = node.request();
            node.table.sent(token, 2);
            (first, token, next)
        };
        let ((first, token, next), ()) =
            race(&node, reuse, |node| node.table.fail_dropped_before(2));
        node.reply(token, 2);
        (outcome(first), outcome(next.wait()))
    });
}

#[test]
fn a_search_for_expired_requests_loses_no_deadline() {
    explore([DEADLINE_US], || {
        let node = Node::with_capacity(1);
        let earlier = node.table.take(Caller::default(), 0, 1, b"").unwrap();
        assert!(node.table.cancel(earlier));
        let ((token, _pending), _) = race(&node, Node::request, |node| node.table.expire(1));
        node.reply(token, 1);
        node.table.next_expiry_us()
    });
}

#[test]
fn a_request_during_the_shutdown_is_answered() {
    explore([Err(Stopped)], || {
        let node = Node::with_capacity(1);
        let submit = |node: &Node| {
            let (token, pending) = node.request();
            if node.table.ended() {
                node.table.fail(token, Stopped);
            }
            pending
        };
        let (pending, ()) = race(&node, submit, |node| node.table.abandon_all(false));
        outcome(pending.wait())
    });
}

#[test]
fn a_reply_during_the_shutdown_is_delivered_without_the_reply_stage() {
    explore([vec![Ok(1)], vec![Err(Stopped)]], || {
        let node = Node::with_capacity(1);
        let (token, pending) = node.request();
        let (sender, answers) = mpsc::channel();
        pending.on_complete(move |answer| sender.send(answer).unwrap());
        let reply = move |node: &Node| node.reply(token, 1);
        race(&node, reply, |node| node.table.abandon_all(false));
        answers.try_iter().map(outcome).collect()
    });
}

#[test]
fn two_callers_get_different_slots() {
    explore([(2, 3), (3, 2)], || {
        let node = Node::with_capacity(2);
        let (one, other) = race(&node, Node::request, Node::request);
        node.expire();
        (one.0.slot(), other.0.slot())
    });
}

/// Returns the answers to commands whose queue is read while they arrive.
fn drain_during_replies(count: usize) -> Vec<Outcome> {
    let node = Node::with_capacity(count);
    let (mut queue, notified) = node.queue();
    let first = node.propose_to(queue.id, count as u32);
    let read = move |_: &Node| (drain(&mut queue), queue.arm(), queue);
    let reply = move |node: &Node| node.reply_to_run(first, count);
    let ((early, is_armed, mut queue), ()) = race(&node, read, reply);
    let late = drain(&mut queue);
    assert!(late.is_empty() || !is_armed || notified.is_set());
    [early, late].concat()
}

#[test]
fn a_queue_gets_a_reply_or_is_notified() {
    explore([vec![Ok(1)]], || drain_during_replies(1));
}

/// Four commands are enough for a prefetch.
#[test]
fn a_queue_gets_the_replies_of_a_run_once_and_in_order() {
    explore([vec![Ok(1), Ok(2), Ok(3), Ok(4)]], || {
        drain_during_replies(4)
    });
}

#[test]
fn the_replies_of_a_run_race_with_its_timeout() {
    let either = |index| [Ok(index), Err(TimedOut)];
    let all = either(1).map(|first| either(2).map(|second| vec![first.clone(), second]));
    explore(all.concat(), || {
        let node = Node::with_capacity(2);
        let (mut queue, _) = node.queue();
        let first = node.propose_to(queue.id, 2);
        race(&node, Node::expire, move |node| node.reply_to_run(first, 2));
        drain(&mut queue)
    });
}

#[test]
fn a_late_reply_to_a_run_never_answers_the_next_run() {
    explore([vec![], vec![Err(TimedOut); 2]], || {
        let node = Node::with_capacity(2);
        let (mut queue, _) = node.queue();
        let first = node.propose_to(queue.id, 2);
        let reuse = move |node: &Node| {
            node.table.fail(first, TimedOut);
            if drain(&mut queue).len() == 2 {
                node.propose_to(queue.id, 2);
            }
            queue
        };
        let (mut queue, ()) = race(&node, reuse, move |node| node.reply(first.at(1), 2));
        drain(&mut queue);
        node.expire();
        drain(&mut queue)
    });
}

/// Only the free bits order the two uses of a slot that has lent its buffer to a run.
#[test]
fn a_request_takes_a_slot_of_a_run_that_is_being_read() {
    explore([None, Some(Err(TimedOut))], || {
        let node = Node::with_capacity(2);
        let (mut queue, _) = node.queue();
        node.reply_to_run(node.propose_to(queue.id, 2), 2);
        let (next, answers) = race(&node, Node::try_request, move |_| drain(&mut queue));
        assert_eq!(answers, [Ok(1), Ok(2)]);
        node.expire();
        next.map(|(_, pending)| outcome(pending.wait()))
    });
}

#[test]
fn the_replies_for_a_dropped_queue_are_freed_and_do_not_reach_the_next_one() {
    fn model(count: usize) -> Vec<Outcome> {
        let node = Node::with_capacity(count);
        let (queue, _) = node.queue();
        let first = node.propose_to(queue.id, count as u32);
        let replace = |node: &Node| {
            drop(queue);
            node.queue().0
        };
        drain(&mut race(&node, replace, move |node| node.reply_to_run(first, count)).0)
    }
    explore([vec![]], || model(1));
    explore([vec![]], || model(2));
}

#[test]
fn a_notification_that_was_left_to_the_reply_stage_survives_the_shutdown() {
    let _without_user_code = Current::of(HostNumber::next(), false).enter();
    explore([vec![Ok(1)], vec![Err(Stopped)]], || {
        let node = Node::new(1, Sleeper::new(|| ()).waker());
        let (mut queue, notified) = node.queue();
        let token = node.propose_to(queue.id, 1);
        assert!(queue.arm());
        let reply = move |node: &Node| node.reply(token, 1);
        race(&node, reply, |node| node.table.abandon_all(false));
        assert!(notified.is_set());
        drain(&mut queue)
    });
}

/// The outcome is the state that the reader has seen, and whether it was replaced.
#[test]
fn a_read_guard_and_a_restore_exclude_each_other() {
    let outcomes = [
        (None, false),
        (None, true),
        (Some(1), false),
        (Some(1), true),
    ];
    explore(outcomes, || {
        let node = Node::with_capacity(1);
        // Loom takes the first value of an atomic for a Release store, which a SeqCst load may
        // return at any time. These calls write both first values again, with SeqCst.
        let lock = &node.table.restore_lock;
        lock.close_before(0);
        assert!(lock.acquire(0));
        lock.release();
        race(
            &Rc::new((node, loom::cell::Cell::new(1))),
            |(node, state)| {
                let reply = Reply {
                    index: 1,
                    bytes: Vec::new(),
                };
                let _guard = ReadGuard::from_reply(&node.table, reply).ok()?;
                Some(state.get())
            },
            |(node, state)| {
                let is_alone = node.table.restore_lock.close_before(2) == 0;
                if is_alone {
                    state.set(2);
                }
                is_alone
            },
        )
    });
}

/// A joint request whose commands are the bytes from 1 on, and the flag that its waker sets.
struct Owner {
    joint: Option<Joint>,
    woken: Arc<Flag>,
    outcomes: Vec<Outcome>,
}

impl Owner {
    fn new(node: &Node, count: u8) -> (Self, Token) {
        let (mut contents, woken) = (Box::<Contents>::default(), Arc::<Flag>::default());
        (1..=count).for_each(|command| contents.push(|to| to.push(command)));
        let (times, waker) = ((0, DEADLINE_US), woken.clone().into());
        let joint = Joint::open(&node.table, Caller::default(), times, contents, &waker);
        let (token, outcomes) = (joint.as_ref().unwrap().token(), Vec::new());
        let owner = Self {
            joint,
            woken,
            outcomes,
        };
        (owner, token)
    }

    fn join(self, command: u8) -> (Self, bool) {
        let has_joined = self.joint.as_ref().unwrap().join(|to| to.push(command));
        (self, has_joined)
    }

    fn take_answers(mut self) -> Self {
        self.woken = Arc::default();
        let (mut answers, waker) = (Answers::default(), self.woken.clone().into());
        (self.joint).take_if(|it| it.take_answers(&mut answers, &waker).is_some());
        for answer in answers.list {
            let bytes = answers.bytes[answer.reply].to_vec();
            let reply = answer.outcome.map(|index| Reply { index, bytes });
            self.outcomes.push(outcome(reply));
        }
        self
    }

    /// Takes the remaining answers, of which the reply stage has to tell.
    fn finish(mut self, node: &Node) -> Vec<Outcome> {
        if self.joint.is_some() {
            node.deliver();
            assert!(self.woken.is_set(), "the owner sleeps");
            self = self.take_answers();
        }
        assert!(self.joint.is_none());
        self.outcomes
    }
}

/// What the consensus stage finds in a joint request.
fn take_commands(node: &Node, token: Token) -> Result<Vec<u8>, Contended> {
    let mut commands = Vec::new();
    node.table.take_joint_commands(token, |count, packed| {
        assert_eq!(usize::from(count), packed.len());
        commands.extend(packed);
        true
    })?;
    Ok(commands)
}

#[test]
fn a_command_joins_exactly_if_the_consensus_stage_takes_it() {
    explore([vec![Ok(1)], vec![Ok(1), Ok(2)]], || {
        let node = Node::with_capacity(1);
        let (owner, token) = Owner::new(&node, 1);
        let take = move |node: &Node| take_commands(node, token);
        let ((owner, has_joined), taken) = race(&node, |_| owner.join(2), take);
        let taken = taken.or_else(|_| take(&node)).ok().unwrap();
        assert_eq!(taken, [1, 2][..1 + usize::from(has_joined)]);
        node.reply_to_run(token, taken.len());
        owner.finish(&node)
    });
}

#[test]
fn a_query_joins_exactly_if_the_apply_stage_gets_it() {
    explore([vec![1], vec![1, 2]], || {
        let node = Node::with_capacity(1);
        let (owner, token) = Owner::new(&node, 1);
        let take = move |node: &Node| {
            node.table.seal_joint_reads(token)?;
            let mut queries = Vec::new();
            assert!(node.table.take_joint_queries(token, &mut queries));
            Ok::<_, Contended>(queries)
        };
        let ((owner, has_joined), taken) = race(&node, |_| owner.join(2), take);
        let taken = taken.or_else(|_| take(&node)).ok().unwrap();
        node.reply_to_run(token, taken.len());
        assert_eq!(owner.finish(&node).len(), 1 + usize::from(has_joined));
        taken
    });
}

#[test]
fn a_command_that_joins_while_its_request_expires_gets_that_failure() {
    explore([1, 2], || {
        let node = Node::with_capacity(1);
        let (owner, _) = Owner::new(&node, 1);
        let ((owner, has_joined), ()) = race(&node, |_| owner.join(2), Node::expire);
        let count = 1 + usize::from(has_joined);
        assert_eq!(owner.finish(&node), vec![Err(TimedOut); count]);
        count
    });
}

#[test]
fn the_owner_of_a_joint_request_gets_each_answer_once_and_misses_no_wake_up() {
    explore([vec![Ok(1), Ok(2)]], || {
        let node = Node::with_capacity(1);
        let (owner, token) = Owner::new(&node, 3);
        assert!(take_commands(&node, token).is_ok());
        node.reply(token, 1);
        node.deliver();
        let reply = move |node: &Node| node.reply(token.at(1), 2);
        let (mut owner, ()) = race(&node, |_| owner.take_answers(), reply);
        node.deliver();
        if owner.woken.is_set() {
            owner = owner.take_answers();
        }
        let before_the_last = owner.outcomes.clone();
        node.reply(token.at(2), 3);
        assert_eq!(owner.finish(&node), [Ok(1), Ok(2), Ok(3)]);
        before_the_last
    });
}

#[test]
fn each_position_of_a_joint_request_has_its_reply_or_its_timeout() {
    let timeout = Err(TimedOut);
    explore([vec![Ok(1), timeout.clone()], vec![timeout; 2]], || {
        let node = Node::with_capacity(1);
        let (owner, token) = Owner::new(&node, 2);
        assert!(take_commands(&node, token).is_ok());
        race(&node, move |node| node.reply(token, 1), Node::expire);
        let outcomes = owner.finish(&node);
        // A late reply to the second position must not answer the slot's next request.
        let (_, next) = node.request();
        node.reply(token.at(1), 2);
        node.expire();
        assert_eq!(outcome(next.wait()), Err(TimedOut));
        outcomes
    });
}
