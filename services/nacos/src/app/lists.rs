//! The list of a service's instances, for the lookups of all versions and for pushes by gRPC.

use std::sync::Arc;

use common::budget::Exhausted;

use super::App;
use super::connections::connection::Connection;
use super::connections::interests::Subscribed;
use super::encodings::{Encoded, SHORT_BYTES, Subject, Wanted};
use super::spliced::Spliced;
use crate::store::naming::State;
use crate::store::naming::clock::now_ms;
use crate::store::naming::hosts::Query;
use crate::store::naming::names::group_name;
use crate::store::naming::views::ListRequest;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    /// A request without a subscription. Only a long list is worth a place in the cache.
    Lookup,
    /// A request of a subscriber.
    Subscriber,
    Push,
}

#[derive(Debug)]
pub(crate) struct List {
    pub(crate) hosts: Arc<Encoded>,
    /// The list's `lastRefTime`.
    time_ms: u64,
}

impl App {
    /// Returns a list with all changes that were applied before the call. `stamp` gives its time.
    /// For a subscriber, a later stamp never has an earlier state.
    pub(crate) async fn list(
        &self,
        query: &Query,
        reader: Reader,
        stamp: impl Fn() -> u64,
    ) -> Result<List, Exhausted> {
        let wanted = {
            let state = self.shared.state();
            let service = state.naming.services.get(&query.service);
            Wanted {
                revision: service.map_or(0, |it| it.revision),
                expected_bytes: service.map_or(0, |it| it.list_bytes()),
                is_push: reader == Reader::Push,
            }
        };
        let state = || self.shared.state().naming.clone();
        if reader == Reader::Lookup && wanted.expected_bytes <= SHORT_BYTES {
            let time_ms = stamp();
            return Ok(List::unshared(
                query,
                &state(),
                wanted.expected_bytes,
                time_ms,
            ));
        }
        let encode = |json: &mut Vec<u8>| query.encode(&state(), json);
        let take = |hosts| List {
            hosts,
            time_ms: stamp(),
        };
        // Boxed, so that the future of a short lookup stays small.
        Box::pin(
            self.encodings
                .get(Subject::Hosts(query.clone()), wanted, encode, take),
        )
        .await
    }
}

impl Connection {
    /// The `lastRefTime` of a list that the client gets now.
    pub(crate) fn stamp(&self, subscribed: &Subscribed) -> u64 {
        self.interests().stamp(subscribed, now_ms())
    }
}

impl List {
    pub(crate) fn unshared(
        query: &Query,
        state: &State,
        expected_bytes: usize,
        time_ms: u64,
    ) -> Self {
        let mut json = Vec::with_capacity(expected_bytes);
        let summary = query.encode(state, &mut json);
        Self {
            hosts: Arc::new(Encoded {
                json,
                summary,
                charge: None,
            }),
            time_ms,
        }
    }

    /// Writes the answer of v1, which the client may keep for `cache_millis`.
    pub(crate) fn write_v1(self, json: &mut Spliced, request: &ListRequest, cache_millis: u64) {
        let Some(others) = request.other_fields(&self.hosts.summary, cache_millis, self.time_ms)
        else {
            return json.push("{}");
        };
        json.push(r#"{"hosts":"#);
        json.push_encoded(self.hosts.clone());
        json.end_with_fields(&others);
    }

    /// Writes Nacos's `serviceInfo`, in which the service has this `name`.
    pub(crate) fn write_info(self, json: &mut Spliced, query: &Query, name: &str) {
        json.push(r#"{"name":"#);
        json.push_json(&name);
        json.push(r#","groupName":"#);
        json.push_json(&group_name(&query.service.name));
        json.push(r#","clusters":"#);
        json.push_json(&query.clusters);
        json.push(r#","cacheMillis":10000,"lastRefTime":"#);
        json.push_json(&self.time_ms);
        json.push(r#","checksum":"","allIps":false,"allIPs":false,"valid":true"#);
        json.push(r#","reachProtectionThreshold":"#);
        json.push_json(&self.hosts.summary.is_protected);
        json.push(r#","hosts":"#);
        json.push_encoded(self.hosts);
        json.push("}");
    }
}
