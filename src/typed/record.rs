//! The *record* of a version's types: their schemas, as a part of the replicated state.
//!
//! A later release learns from the record what the nodes of the effective version can read. It also
//! compares its own types with the record, and stops if it would lose a value.
//!
//! A record gets into the log in two ways (`src/flow/apply/record.rs`):
//!
//! - Entry 1 has the record of the first leader, with its initial state. Every node begins with
//!   that state, so a later release that replays the log does not begin with its own.
//! - A node whose version is effective proposes its record if the state lacks one for that version.
//!   That follows each switch of versions, and the upgrade of a group from ringraft 0.2.0.
//!
//! A node of ringraft 0.2.0 rejects a record as a command, and its snapshots have none. So no
//! command's effect depends on the record.

use std::any::TypeId;
use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use crate::typed::app::App;
use crate::typed::format::RECORD;
use crate::typed::msgpack::{self, MAX_DEPTH, SomeNil, Token};
use crate::typed::schema::{Change, Rules, Schema};
use crate::typed::types::Types;

/// A longer initial state is not recorded. The comparison of the states still covers it.
const MAX_INITIAL_BYTES: usize = 8 << 10;

impl Types {
    /// All groups of a type share its schemas.
    pub(super) fn of<A: App>() -> Arc<Self> {
        static KNOWN: LazyLock<Mutex<HashMap<TypeId, Arc<Types>>>> = LazyLock::new(Mutex::default);
        let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
        let trace = || Self {
            state: Schema::of::<A>(),
            command: Schema::of::<A::Command>(),
            reply: Schema::of::<A::Reply>(),
            event: Schema::of::<A::Event>(),
            query_reply: Schema::of::<A::QueryReply>(),
        };
        let types = known.entry(TypeId::of::<A>());
        types.or_insert_with(|| Arc::new(trace())).clone()
    }

    fn parts(&self) -> [(&'static str, &Schema, Rules); 5] {
        [
            ("the state", &self.state, Rules::Input),
            ("App::Command", &self.command, Rules::Input),
            ("App::Reply", &self.reply, Rules::Output),
            ("App::Event", &self.event, Rules::Output),
            ("App::QueryReply", &self.query_reply, Rules::Transient),
        ]
    }
}

#[derive(Clone, Debug)]
pub(super) struct Record {
    /// The `App::VERSION` of the release with these types.
    pub(super) version: u16,
    pub(super) types: Arc<Types>,
}

impl Record {
    pub(super) fn own<A: App>() -> Self {
        Self {
            version: A::VERSION,
            types: Types::of::<A>(),
        }
    }

    /// Appends the array of the version, the types, and an encoded initial state or nil.
    pub(super) fn put(&self, to: &mut Vec<u8>, initial_state: Option<&[u8]>) {
        Token::Array(3).write(to);
        Token::Unsigned(self.version.into()).write(to);
        let types = msgpack::encode(to, &*self.types, MAX_DEPTH, SomeNil::Refuse);
        types.expect("a schema is flat");
        initial_state.map_or(Token::Nil, Token::Bin).write(to);
    }

    /// Reads what [`put`](Self::put) has written. A later release may append elements.
    pub(super) fn read(mut bytes: &[u8]) -> msgpack::Result<(Self, Option<&[u8]>)> {
        let Token::Array(3..) = Token::read(&mut bytes)? else {
            return Err(msgpack::Error::new("it is no record of types"));
        };
        let (version, _) = msgpack::decode(msgpack::split_value(&mut bytes)?, MAX_DEPTH)?;
        let (types, _) = msgpack::decode(msgpack::split_value(&mut bytes)?, MAX_DEPTH)?;
        let initial_state = match Token::read(&mut bytes)? {
            Token::Bin(state) => Some(state),
            _ => None,
        };
        let types = Arc::new(types);
        Ok((Self { version, types }, initial_state))
    }

    /// The record as a command.
    pub(super) fn entry(&self, initial_state: Option<&[u8]>) -> Vec<u8> {
        let mut entry = vec![RECORD];
        self.put(&mut entry, initial_state);
        entry
    }

    /// Checks that the release with the record `own` may run a group with this record. Returns the
    /// record to keep.
    pub(super) fn admit(self, own: &Self) -> Result<Self, String> {
        let version = self.version;
        // A new group uses the types of its first leader before their version is effective.
        if own.version < version {
            return Err(format!(
                "the group has begun with the types of version {version}, and this program has \
                 App::VERSION {}. Nothing has changed: run a release with version {version} or later",
                own.version
            ));
        }
        let pairs = own.types.parts().into_iter().zip(self.types.parts());
        for ((name, new, rules), (_, old, _)) in pairs {
            match new.change_from(old, rules) {
                Err(why) => {
                    return Err(format!(
                        "{name} of this program does not read all values of version {version}: {why}. \
                         Nothing has changed: run the earlier release, or correct the type"
                    ));
                }
                Ok(Change::Addition(what))
                    if own.version == version && rules != Rules::Transient =>
                {
                    return Err(format!(
                        "{name} of this program differs from the type that the group has recorded for \
                         version {version}: {what}. Nothing has changed: raise App::VERSION to {}",
                        version.saturating_add(1)
                    ));
                }
                Ok(_) => {}
            }
        }
        // The groups of a host then share one copy.
        Ok(if own.version == version {
            own.clone()
        } else {
            self
        })
    }
}

/// The encoded initial state for entry 1, if it is short and reads back.
pub(super) fn initial_state<A: App>(app: &A) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let encoding = msgpack::encode(&mut bytes, app, MAX_DEPTH, SomeNil::Refuse).ok()?;
    let is_short = bytes.len() <= MAX_INITIAL_BYTES;
    (is_short && msgpack::read_back::<A>(&bytes, encoding, MAX_DEPTH, true).is_ok())
        .then_some(bytes)
}
