//! The events of a group on this node, and the log that keeps the latest ones.
//!
//! The consensus stage writes the log, and each subscriber ([`Events`](crate::watch::Events)) reads
//! it at its own pace. The writer never waits: it overwrites the oldest event, whether all have
//! read it or not, and a reader that comes too late counts what it missed. An event costs the same
//! with and without subscribers. Memory is allocated only for the first ones.

pub(crate) mod notifier;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use once_cell::race::OnceBox;
use storage::Membership;
use storage::lock::Mutex;

use crate::error::Fault;
use crate::event::notifier::Changes;
use crate::status::EventCount;
use crate::types::{Member, Members, NodeId, Term};

/// The number of events that are kept for subscribers.
const KEPT: u64 = 64;
/// Memory for them is allocated in chunks of so many, which the idle leader of three members has.
const CHUNK: u64 = 5;

/// Something that has happened to a group on this node; see [`Node::events`](crate::Node::events).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Event {
    /// The group.
    pub group: u32,
    /// Counts the events of the group on this node, from 0 when it was opened. No number is left
    /// out: see [`EventKind::Missed`].
    pub number: u64,
    /// The kind of the event, with its details.
    pub kind: EventKind,
}

/// The kind of an event. Node means this node, unless another one is named.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum EventKind {
    /// The node leads. It may not have applied yet what earlier leaders have committed: work that
    /// needs the state begins with
    /// [`StateMachine::leader_start`](crate::StateMachine::leader_start).
    Leads {
        /// The term in which it leads.
        term: Term,
    },
    /// The node begins a leadership transfer: a caller wants that
    /// ([`Node::transfer_leadership`](crate::Node::transfer_leadership)), the other one has a
    /// higher priority, or this one shuts down or was removed. If no other node is elected, it
    /// continues to lead.
    TransfersLeadership {
        /// The term in which it leads.
        term: Term,
        /// The node that is to lead; `None` for any.
        to: Option<NodeId>,
    },
    /// The node no longer leads. Follows every `Leads`, also when the node stops.
    StoppedLeading {
        /// The term in which it led.
        term: Term,
    },
    /// The node follows a leader.
    Follows {
        /// The leader.
        leader: NodeId,
        /// The leader's term.
        term: Term,
    },
    /// The node no longer follows this leader: it has not heard from it for too long, knows a later
    /// term, or stops. Follows every `Follows`.
    StoppedFollowing {
        /// The leader that it followed.
        leader: NodeId,
        /// The leader's term.
        term: Term,
    },
    /// Other members are committed: a change is complete, or was rolled back. Also reported when
    /// only a learner or an address differs. After a restart, the last change may be reported
    /// again. A node that lagged reports only the last one of several.
    MembersCommitted(Members),
    /// A leader has removed the node from the group.
    Removed,
    /// A node of the cluster has connected for this group, whether it is a member or not.
    PeerUp {
        /// The peer.
        peer: NodeId,
    },
    /// The connection to a peer was lost. Follows every `PeerUp`, unless this node stops first.
    PeerDown {
        /// The peer.
        peer: NodeId,
    },
    /// A member has the log, as the leader sees it: a learner may vote now, and a node that was
    /// restarted counts for majorities again. Reported once for each connection and each term of a
    /// leader.
    CaughtUp {
        /// The member.
        peer: NodeId,
    },
    /// A fault has stopped the group on this node. The last event.
    Fault(Fault),
    /// The subscriber is too slow, or began too late: `count` events, from `Event::number` on, are
    /// no longer known. The [`status`](crate::Node::status) has the current state.
    Missed {
        /// The number of lost events.
        count: u64,
    },
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "group {} event {}: {}",
            self.group, self.number, self.kind
        )
    }
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leads { term } => write!(f, "leads in term {term}"),
            Self::TransfersLeadership { term, to: Some(to) } => {
                write!(f, "transfers the leadership of term {term} to {to}")
            }
            Self::TransfersLeadership { term, to: None } => {
                write!(f, "transfers the leadership of term {term}")
            }
            Self::StoppedLeading { term } => write!(f, "stopped leading in term {term}"),
            Self::Follows { leader, term } => write!(f, "follows {leader} in term {term}"),
            Self::StoppedFollowing { leader, term } => {
                write!(f, "stopped following {leader} in term {term}")
            }
            Self::MembersCommitted(members) => {
                write!(f, "members committed at {}:", members.index)?;
                for member in &members.list {
                    let role = if member.votes { "" } else { " (learner)" };
                    write!(f, " {}{role}", member.id)?;
                }
                Ok(())
            }
            Self::Removed => f.write_str("removed from the group"),
            Self::PeerUp { peer } => write!(f, "peer {peer} up"),
            Self::PeerDown { peer } => write!(f, "peer {peer} down"),
            Self::CaughtUp { peer } => write!(f, "peer {peer} caught up"),
            Self::Fault(fault) => write!(f, "fault: {fault}"),
            Self::Missed { count } => write!(f, "events missed: {count}"),
        }
    }
}

/// An event as the log holds it: the [`EventKind`] of the same name, in little memory.
#[derive(Clone, Debug)]
pub(crate) enum Record {
    Leads {
        term: Term,
    },
    /// An `Option` for `to` would make every record half as large again.
    TransfersLeadership {
        term: Term,
        to: NodeId,
        is_named: bool,
    },
    StoppedLeading {
        term: Term,
    },
    Follows {
        leader: NodeId,
        term: Term,
    },
    StoppedFollowing {
        leader: NodeId,
        term: Term,
    },
    /// The list is made for each reader, so that the writer allocates nothing.
    MembersCommitted(Arc<Membership>),
    Removed,
    PeerUp {
        peer: NodeId,
    },
    PeerDown {
        peer: NodeId,
    },
    CaughtUp {
        peer: NodeId,
    },
}

impl From<Record> for EventKind {
    fn from(record: Record) -> Self {
        match record {
            Record::Leads { term } => Self::Leads { term },
            Record::TransfersLeadership { term, to, is_named } => Self::TransfersLeadership {
                term,
                to: is_named.then_some(to),
            },
            Record::StoppedLeading { term } => Self::StoppedLeading { term },
            Record::Follows { leader, term } => Self::Follows { leader, term },
            Record::StoppedFollowing { leader, term } => Self::StoppedFollowing { leader, term },
            Record::MembersCommitted(membership) => Self::MembersCommitted(members_of(&membership)),
            Record::Removed => Self::Removed,
            Record::PeerUp { peer } => Self::PeerUp { peer },
            Record::PeerDown { peer } => Self::PeerDown { peer },
            Record::CaughtUp { peer } => Self::CaughtUp { peer },
        }
    }
}

/// The members in the form of the public interface.
pub(crate) fn members_of(membership: &Membership) -> Members {
    let members = membership.members().iter();
    let list = members.map(|member| Member {
        votes: member.voter || member.outgoing,
        priority: member.priority,
        ..Member::voter(member.id, member.address.as_str())
    });
    Members {
        index: public_index(membership),
        list: list.collect(),
        changing: membership.joint,
    }
}

/// [`Members::index`]: entries that only name the initial members' directories change nothing that
/// callers see.
pub(crate) fn public_index(membership: &Membership) -> u64 {
    match membership.author() {
        Some(storage::Author::InitialMembers) => 0,
        _ => membership.index,
    }
}

/// The names under which events are counted, in the order of [`name_index`].
const NAMES: [&str; 10] = [
    "leads",
    "transfers_leadership",
    "stopped_leading",
    "follows",
    "stopped_following",
    "members_committed",
    "removed",
    "peer_up",
    "peer_down",
    "caught_up",
];

/// The index of an event's name.
fn name_index(record: &Record) -> usize {
    match record {
        Record::Leads { .. } => 0,
        Record::TransfersLeadership { .. } => 1,
        Record::StoppedLeading { .. } => 2,
        Record::Follows { .. } => 3,
        Record::StoppedFollowing { .. } => 4,
        Record::MembersCommitted(_) => 5,
        Record::Removed => 6,
        Record::PeerUp { .. } => 7,
        Record::PeerDown { .. } => 8,
        Record::CaughtUp { .. } => 9,
    }
}

/// The latest events of a group, for any number of readers.
#[derive(Debug)]
pub(crate) struct EventLog {
    /// Each event with its number; event `n` is in place `n % KEPT`. A chunk is made with its first
    /// event.
    first: Chunk,
    /// The other chunks, which an idle group never needs.
    later: OnceBox<[Chunk; KEPT.div_ceil(CHUNK) as usize - 1]>,
    /// The number of events so far.
    count: AtomicU64,
    /// The number of events so far, by name.
    by_name: [AtomicU32; NAMES.len()],
}

type EventSlot = Mutex<Option<(u64, Record)>>;
type Chunk = OnceBox<[EventSlot; CHUNK as usize]>;

/// The write side; held by the consensus stage.
#[derive(Debug)]
pub(crate) struct EventWriter {
    log: Arc<EventLog>,
    changes: Arc<Changes>,
}

/// Makes both sides. `changes` wakes the subscribers.
pub(crate) fn event_log(changes: Arc<Changes>) -> (Arc<EventLog>, EventWriter) {
    let log = Arc::new(EventLog {
        first: OnceBox::new(),
        later: OnceBox::new(),
        count: AtomicU64::new(0),
        by_name: Default::default(),
    });
    let writer = EventWriter {
        log: log.clone(),
        changes,
    };
    (log, writer)
}

impl EventWriter {
    pub(crate) fn publish(&mut self, record: Record) {
        let log = &self.log;
        let number = log.count.load(Ordering::Relaxed);
        log.by_name[name_index(&record)].fetch_add(1, Ordering::Relaxed);
        // A reader that holds the lock is reading the event that was kept here: it is about to miss
        // events anyway, and misses this one.
        if let Ok(mut slot) = log.slot(number).try_lock() {
            *slot = Some((number, record));
        }
        log.count.store(number + 1, Ordering::Release);
        self.changes.wake_watchers();
    }
}

impl EventLog {
    /// How many events there were, by name.
    pub(crate) fn counts(&self) -> Vec<EventCount> {
        let counts = NAMES.iter().zip(&self.by_name);
        let counts = counts.map(|(&name, count)| EventCount {
            name,
            count: count.load(Ordering::Relaxed).into(),
        });
        counts.collect()
    }

    /// Reads the event `next`, or counts the events from there on that are no longer kept, and
    /// moves `next` on. `None`: there is none yet.
    pub(crate) fn read(&self, next: &mut u64) -> Option<EventKind> {
        let first = *next;
        loop {
            let count = self.count.load(Ordering::Acquire);
            *next = (*next).max(count.saturating_sub(KEPT));
            let found = (*next < count).then(|| self.kept(*next));
            match found {
                Some(None) => *next += 1,
                _ if *next > first => {
                    let count = *next - first;
                    return Some(EventKind::Missed { count });
                }
                Some(Some(record)) => {
                    *next += 1;
                    return Some(record.into());
                }
                None => return None,
            }
        }
    }

    fn slot(&self, number: u64) -> &EventSlot {
        let (chunk, index) = (number % KEPT / CHUNK, number % KEPT % CHUNK);
        let chunk = match (chunk as usize).checked_sub(1) {
            None => &self.first,
            Some(later) => &self.later.get_or_init(Box::default)[later],
        };
        &chunk.get_or_init(Box::default)[index as usize]
    }

    fn kept(&self, number: u64) -> Option<Record> {
        let slot = self.slot(number).lock();
        let (kept, record) = slot.as_ref()?;
        (*kept == number).then(|| record.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log() -> (Arc<EventLog>, EventWriter) {
        let waker = ringbuf::Waker::none();
        event_log(Arc::new(Changes::new(waker.clone(), waker)))
    }

    fn leads(term: Term) -> Record {
        Record::Leads { term }
    }

    #[test]
    fn a_reader_that_comes_too_late_counts_what_it_missed() {
        let (log, mut writer) = log();
        let mut next = 0;
        assert!(log.read(&mut next).is_none());
        for term in 0..KEPT + 3 {
            writer.publish(leads(term));
        }
        let mut read = || log.read(&mut next).map(|kind| kind.to_string());
        assert_eq!(read().as_deref(), Some("events missed: 3"));
        for term in 3..KEPT + 3 {
            assert_eq!(read(), Some(format!("leads in term {term}")));
        }
        assert_eq!(read(), None);
    }

    #[test]
    fn an_event_that_found_its_slot_locked_is_counted_as_missed() {
        let (log, mut writer) = log();
        let reading = log.slot(1).lock();
        for term in 0..3 {
            writer.publish(leads(term));
        }
        drop(reading);
        let mut next = 0;
        let read = std::iter::from_fn(|| log.read(&mut next).map(|kind| kind.to_string()));
        let expected = ["leads in term 0", "events missed: 1", "leads in term 2"];
        assert_eq!(read.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn events_are_counted_by_name_also_when_nobody_reads_them() {
        let (log, mut writer) = log();
        for term in 0..KEPT + 2 {
            writer.publish(leads(term));
        }
        let peer = NodeId(2);
        writer.publish(Record::PeerDown { peer });
        let counts = log.counts().into_iter();
        let counted = counts.filter(|event| event.count > 0);
        let counted: Vec<_> = counted.map(|event| (event.name, event.count)).collect();
        assert_eq!(counted, [("leads", KEPT + 2), ("peer_down", 1)]);
    }

    /// Every event is read once or counted, in order, however the threads interleave.
    #[test]
    fn readers_beside_a_writer_lose_count_of_nothing() {
        const EVENTS: u64 = 100_000;
        let (log, mut writer) = log();
        std::thread::scope(|scope| {
            let readers: Vec<_> = (0..2)
                .map(|_| {
                    scope.spawn(|| {
                        let mut next = 0;
                        while next < EVENTS {
                            let before = next;
                            match log.read(&mut next) {
                                None => std::thread::yield_now(),
                                Some(EventKind::Missed { count }) => {
                                    assert_eq!(next, before + count);
                                }
                                Some(EventKind::Leads { term }) => {
                                    assert_eq!((term, next), (before, before + 1));
                                }
                                Some(other) => panic!("{other}"),
                            }
                        }
                    })
                })
                .collect();
            for term in 0..EVENTS {
                writer.publish(leads(term));
            }
            for reader in readers {
                reader.join().expect("it counts every event");
            }
        });
    }
}
