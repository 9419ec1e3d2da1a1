//! The fuzz checks for gRPC, which the crate's `fuzzing.rs` calls: frames, envelopes, and the JSON
//! of every type of message.

use prost::bytes::Bytes;

use super::answer::Object;
use super::envelope::{Message, encode};
use super::framing::Decoder;
use super::requests::{Request, route};
use super::{naming, stream, watch};
use crate::app::lists::List;
use crate::app::spliced::Spliced;
use crate::store::machine::State;
use crate::store::naming::connection_registrations::{ConnectionId, ConnectionRegistration};
use crate::store::naming::hosts::Query;
use crate::store::naming::state::Change;

/// The bytes of a stream give the same messages in one piece as byte by byte.
pub(crate) fn frames(data: &[u8]) {
    let decode = |piece_bytes: usize| {
        let (mut decoder, mut messages) = (Decoder::new(4 << 10), Vec::new());
        for piece in data.chunks(piece_bytes) {
            let mut piece = Bytes::copy_from_slice(piece);
            while !piece.is_empty() {
                match decoder.feed(&mut piece) {
                    Ok(message) => messages.extend(message),
                    Err(status) => return (messages, Some(status)),
                }
            }
        }
        (messages, None)
    };
    let whole = decode(usize::MAX);
    assert_eq!(whole, decode(1));
    let messages = whole
        .0
        .into_iter()
        .filter_map(|it| Message::decode(it).ok());
    messages.for_each(|message| check(&message));
}

/// The type of a message, a space, and its JSON.
pub(crate) fn message(text: &str) {
    let message = Message::decode(framed(text).slice(5..));
    message.iter().for_each(check);
}

pub(crate) fn framed(text: &str) -> Bytes {
    let (kind, json) = text.split_once(' ').unwrap_or((text, ""));
    encode(kind, Spliced::new(json)).into_vec().into()
}

fn check(message: &Message) {
    let _ = (
        stream::read_setup(message, String::new()),
        stream::acknowledged(message),
    );
    let Some((_, parse)) = route(&message.kind) else {
        return;
    };
    let mut state = State::default();
    match parse(message) {
        Ok(Request::Naming(naming::Request::RegisterByConnection(service, claims, _))) => {
            let owner = ConnectionId {
                incarnation: 1,
                connection: 1,
            };
            let registration = ConnectionRegistration {
                owner,
                sequence: 1,
                service: service.clone(),
                claims: claims.clone(),
            };
            state
                .naming
                .apply(Change::RegisterByConnection(registration), 0);
            state.naming.check().expect("a consistent state");
            let list = service_info(&Query::subscribed((service, "".into())), &state);
            let enabled = claims.iter().filter(|it| it.1.description.is_enabled);
            assert_eq!(
                list["hosts"].as_array().map(Vec::len),
                Some(enabled.count())
            );
            state.naming.apply(Change::Release(vec![owner]), 0);
            assert!(state.naming.ephemeral.is_empty());
        }
        Ok(Request::Naming(naming::Request::Subscribe((service, clusters)))) => {
            let query = Query::subscribed((service, clusters.clone()));
            assert_eq!(service_info(&query, &state)["clusters"], *clusters);
        }
        Ok(Request::Watch(watch::Request::Watch { pattern, known, .. })) => {
            known.iter().for_each(|name| _ = pattern.matches(name));
        }
        Ok(_) => {}
        Err(failure) => {
            let answer = json(Object::failure(failure.code, &failure.message));
            assert_ne!(answer["errorCode"], 0);
        }
    }
}

fn service_info(query: &Query, state: &State) -> serde_json::Value {
    let list = List::unshared(query, &state.naming, 0, 1);
    json(Object::success().with_list(query, list))["serviceInfo"].take()
}

fn json(answer: Object) -> serde_json::Value {
    serde_json::from_slice(&answer.finish().into_vec()).expect("an answer is JSON")
}
