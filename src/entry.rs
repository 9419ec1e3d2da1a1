//! The kinds of entries in the log: values of `record::Header::kind`.

/// A command of a client, for the state machine.
pub(crate) use storage::record::KIND_COMMAND;
/// The entry with which a term begins. Empty, but for entry 1: it has the settings of the state
/// machine (`flow/apply/settings.rs`).
pub(crate) const KIND_TERM_START: u8 = 2;
/// The members of the group from then on: a `storage::Membership`.
pub(crate) use storage::record::KIND_MEMBERSHIP;
/// A query that goes through the log. The node that proposed it answers it when it is applied; the
/// others skip it.
pub(crate) const KIND_QUERY: u8 = 4;
/// A command that an operator has ordered all nodes to skip.
pub(crate) use storage::record::KIND_SKIPPED;
/// The entry of a timer that an operator has ordered all nodes to skip. The timer ends without
/// firing.
pub(crate) use storage::record::KIND_SKIPPED_TIMER;
/// A timer is due (`state_machine/timers.rs`). Empty; the token is the timer's key.
pub(crate) use storage::record::KIND_TIMER;
/// A `u16`: the version of the commands from then on (`flow/consensus/version.rs`).
pub(crate) const KIND_VERSION: u8 = 8;
/// A request of a session's owner (`session/table.rs`). It is applied like a command. A release
/// that knows no owners stops at it, and so never misjudges the commands of that session.
pub(crate) use storage::record::KIND_CLAIM;
/// The end of a backup from which the group was restored. Empty. `Sessions` gets it as an empty
/// claim, which ends all sessions.
pub(crate) use storage::record::KIND_RESTORED;

/// The bit in the session of a numbered command by which a port for clients says that the sender
/// has claimed the session. No id has it.
pub(crate) const FROM_OWNER: u64 = 1 << 63;

/// The most that some entries have, in rising order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Content {
    /// Only entries that begin a term or name the members.
    Raft,
    /// Also queries, timers, versions, or commands of `StateMachine::housekeeping`.
    Housekeeping,
    ClientCommand,
}

/// The content of these verified records.
pub(crate) fn content_of(records: &[u8], housekeeping: &[Vec<u8>]) -> Content {
    let mut entries = storage::entries::EntryReader::new(records, 0, u64::MAX);
    let mut most = Content::Raft;
    while most < Content::ClientCommand && entries.advance() {
        let is_own = || {
            housekeeping
                .iter()
                .any(|it| entries.payload().starts_with(it))
        };
        most = most.max(match entries.header().kind {
            KIND_TERM_START | KIND_MEMBERSHIP => Content::Raft,
            KIND_COMMAND | KIND_SKIPPED if !is_own() => Content::ClientCommand,
            _ => Content::Housekeeping,
        });
    }
    most
}
