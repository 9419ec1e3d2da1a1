//! [`Wrapper`]: a state machine around another one, which gets every call that the wrapper does not
//! override.
//!
//! A new method of `StateMachine` needs one line in the list at the end of this file. The test
//! `wrappers_have_every_method_of_a_state_machine` fails without that line.

use std::io;
use std::sync::Arc;

use crate::state_machine::{
    Batch, CapturedDigest, CapturedState, CommandFilter, DurableState, Kind, Service, SessionEnd,
    SessionExpiry, StateMachine, mark_without_views,
};
use crate::types::{Index, StateDigest, Term};

/// Defines `Wrapper`, and `StateMachine` for each wrapper, from one list of methods.
macro_rules! wrapper {
    (
        $(#[$doc:meta])*
        pub trait Wrapper {
            $(
                $(#[$attribute:meta])*
                fn $get:ident(&self $(, $get_name:ident: $get_type:ty)*) $(-> $got:ty)?;
            )*
        }
        mutable {
            $(fn $call:ident(&mut self $(, $name:ident: $type:ty)*) $(-> $result:ty)?;)*
        }
    ) => {
        $(#[$doc])*
        pub trait Wrapper: Send + 'static {
            /// The type of the inner state machine. It may be `dyn StateMachine`.
            type Inner: StateMachine + ?Sized;

            /// The inner state machine.
            fn inner(&self) -> &Self::Inner;

            /// The same state machine as [`inner`](Self::inner).
            fn inner_mut(&mut self) -> &mut Self::Inner;

            /// Reads a snapshot, for [`StateMachine::restore`] and for [`migrate`](Self::migrate).
            /// Pass the inner machine and its part of the snapshot to `restore_inner`, which calls
            /// the right one of those two methods.
            ///
            /// # Errors
            /// Stops the node, or prevents its start.
            fn restore(
                &mut self,
                from: &mut dyn io::Read,
                restore_inner: impl FnOnce(&mut Self::Inner, &mut dyn io::Read) -> io::Result<()>,
            ) -> io::Result<()> {
                restore_inner(self.inner_mut(), from)
            }

            /// See [`StateMachine::migrate`]. Default: migrates the inner machine, through this
            /// wrapper's [`restore`](Self::restore).
            fn migrate(&mut self, version: u16, from: &mut dyn io::Read) -> io::Result<()> {
                Wrapper::restore(self, from, |inner, from| inner.migrate(version, from))
            }

            /// See [`StateMachine::publish_view`]. Default: calls the inner machine.
            fn publish_view(&mut self) -> io::Result<()> {
                if !self.inner_mut().publish_first_view()? {
                    mark_without_views::<Self>();
                }
                Ok(())
            }

            $(
                #[doc = concat!("See [`StateMachine::", stringify!($call), "`].")]
                /// Default: calls the inner machine.
                fn $call(&mut self $(, $name: $type)*) $(-> $result)? {
                    self.inner_mut().$call($($name),*)
                }
            )*

            $(
                #[doc = concat!("See [`StateMachine::", stringify!($get), "`].")]
                /// Default: calls the inner machine.
                $(#[$attribute])*
                fn $get(&self $(, $get_name: $get_type)*) $(-> $got)? {
                    self.inner().$get($($get_name),*)
                }
            )*
        }

        #[diagnostic::do_not_recommend]
        impl<W: Wrapper> StateMachine for W {
            fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
                Wrapper::restore(self, from, W::Inner::restore)
            }

            fn migrate(&mut self, version: u16, from: &mut dyn io::Read) -> io::Result<()> {
                Wrapper::migrate(self, version, from)
            }

            fn publish_view(&mut self) -> io::Result<()> {
                Wrapper::publish_view(self)
            }

            $(fn $call(&mut self $(, $name: $type)*) $(-> $result)? {
                Wrapper::$call(self $(, $name)*)
            })*

            $(fn $get(&self $(, $get_name: $get_type)*) $(-> $got)? {
                Wrapper::$get(self $(, $get_name)*)
            })*
        }
    };
}

wrapper! {
    /// A state machine around another one, for example for metrics, logging or compressed
    /// snapshots. Name the inner machine, and override only the methods that you change. Every
    /// other method of [`StateMachine`] goes to the inner machine, also one that a later release
    /// adds. An override has to call the inner machine itself.
    ///
    /// Each `Wrapper` is a `StateMachine`. It may be inside [`Sessions`](crate::session::Sessions),
    /// where it sees each command once, or around them, where it sees all requests with their
    /// headers.
    ///
    /// ```
    /// use std::io::{self, Read};
    /// use ringraft::machine::Wrapper;
    /// use ringraft::{CapturedState, StateMachine};
    /// # fn compressor(to: &mut dyn io::Write) -> impl io::Write { to }
    /// # fn decompressor(from: &mut dyn Read) -> impl Read { from }
    /// # fn finish(mut to: impl io::Write) -> io::Result<()> { to.flush() }
    ///
    /// struct Compressed<M>(M);
    ///
    /// impl<M: StateMachine> Wrapper for Compressed<M> {
    ///     type Inner = M;
    ///     fn inner(&self) -> &M {
    ///         &self.0
    ///     }
    ///     fn inner_mut(&mut self) -> &mut M {
    ///         &mut self.0
    ///     }
    ///     fn snapshot(&mut self) -> io::Result<CapturedState> {
    ///         let state = self.0.snapshot()?;
    ///         Ok(Box::new(|to| {
    ///             let mut to = compressor(to);
    ///             state(&mut to)?;
    ///             finish(to)
    ///         }))
    ///     }
    ///     fn restore(
    ///         &mut self,
    ///         from: &mut dyn Read,
    ///         restore_inner: impl FnOnce(&mut M, &mut dyn Read) -> io::Result<()>,
    ///     ) -> io::Result<()> {
    ///         restore_inner(&mut self.0, &mut decompressor(from))
    ///     }
    /// }
    /// ```
    ///
    /// The two traits have the same names for their methods. Where both are in scope, call a
    /// wrapper as `StateMachine::snapshot(&mut wrapper)`.
    #[doc(alias("decorator", "middleware", "delegate"))]
    pub trait Wrapper {
        fn query(&self, query: &[u8], reply: &mut Vec<u8>);
        fn digest(&self) -> io::Result<StateDigest>;
        fn capture_digest(&self) -> io::Result<CapturedDigest>;
        fn settings(&self) -> Vec<Vec<u8>>;
        fn housekeeping(&self) -> Vec<Vec<u8>>;
        fn service(&self) -> Service;
        fn newest_version(&self) -> u16;
        fn version_in_force(&self) -> u16;
        fn command_filter(&self) -> Option<CommandFilter>;
        #[doc(hidden)]
        fn kind(&self) -> Kind;
        #[doc(hidden)]
        fn session_expiry(&self) -> Option<Arc<SessionExpiry>>;
    }
    mutable {
        fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()>;
        fn snapshot(&mut self) -> io::Result<CapturedState>;
        fn durable(&mut self) -> Option<&mut dyn DurableState>;
        fn open(&mut self) -> io::Result<Index>;
        fn upgrade(&mut self, to: u16, at: Index) -> io::Result<()>;
        fn new_term(&mut self, term: Term, at: Index, time_us: u64);
        fn end_session(&mut self, end: &mut SessionEnd<'_>);
        fn leader_start(&mut self, term: Term);
        fn leader_stop(&mut self, term: Term);
    }
}
