//! The types of requests, and the way from a request to its answer.

use std::time::Duration;

use prost::bytes::Bytes;
use tokio::time::timeout;

use super::answer::{ERROR_RESPONSE, Failure, Object};
use super::call::{Call, authenticate};
use super::envelope::{Message, encode};
use super::{config, locks, naming, watch};
use crate::app::App;
use crate::app::connections::connection::Connection;
use crate::app::connections::pattern::Module;
use crate::app::cost;
use crate::app::spliced::Spliced;
use crate::error::Refusal;
use crate::http::user::User;
use crate::store::access::permission::Action;
use crate::store::locks::Change as LockChange;

/// A request may overtake the set-up, which comes on another stream, by this time.
const SETUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Only a user with some permission may send a longer request. The names whose permission counts
/// are within its JSON.
const MAX_UNPERMITTED: usize = 2 << 10;

/// A request whose fields are checked.
#[derive(Debug)]
pub(super) enum Request {
    Config(config::Request),
    Naming(naming::Request),
    Watch(watch::Request),
    Lock(LockChange),
}

type Parser = fn(&Message) -> Result<Request, Failure>;

/// The type of the answer to a type of request, and what reads such a request.
#[rustfmt::skip]
pub(super) fn route(kind: &str) -> Option<(&'static str, Parser)> {
    use Request::{Config, Lock, Naming, Watch};
    Some(match kind {
        "ConfigQueryRequest" => ("ConfigQueryResponse", |it| config::Request::query(it).map(Config)),
        "ConfigPublishRequest" => ("ConfigPublishResponse", |it| config::Request::publish(it).map(Config)),
        "ConfigRemoveRequest" => ("ConfigRemoveResponse", |it| config::Request::remove(it).map(Config)),
        "ConfigBatchListenRequest" => ("ConfigChangeBatchListenResponse", |it| config::Request::listen(it).map(Config)),
        "InstanceRequest" => ("InstanceResponse", |it| naming::Request::instances(it).map(Naming)),
        "BatchInstanceRequest" => ("BatchInstanceResponse", |it| naming::Request::instances(it).map(Naming)),
        "PersistentInstanceRequest" => ("InstanceResponse", |it| naming::Request::persistent(it).map(Naming)),
        "ServiceQueryRequest" => ("QueryServiceResponse", |it| naming::Request::query(it).map(Naming)),
        "SubscribeServiceRequest" => ("SubscribeServiceResponse", |it| naming::Request::subscribe(it).map(Naming)),
        "ServiceListRequest" => ("ServiceListResponse", |it| naming::Request::list(it).map(Naming)),
        "ConfigFuzzyWatchRequest" => ("ConfigFuzzyWatchResponse", |it| watch::Request::new(Module::Config, it).map(Watch)),
        "NamingFuzzyWatchRequest" => ("NamingFuzzyWatchResponse", |it| watch::Request::new(Module::Naming, it).map(Watch)),
        "LockOperationRequest" => ("LockOperationResponse", |it| locks::parse(it).map(Lock)),
        _ => return None,
    })
}

/// The framed answer to the bytes of a request.
pub(super) async fn answer(app: &App, connection: &Connection, request: Bytes) -> Spliced {
    let (kind, answer) = match try_answer(app, connection, request).await {
        Ok(answer) => answer,
        Err(failure) => (
            ERROR_RESPONSE,
            Object::failure(failure.code, &failure.message),
        ),
    };
    encode(kind, answer.finish())
}

async fn try_answer(
    app: &App,
    connection: &Connection,
    request: Bytes,
) -> Result<(&'static str, Object), Failure> {
    cost::log_use(&connection.budgets.requests);
    let message = Message::decode(request).map_err(Failure::unreadable)?;
    if !app.is_serving() {
        // A false "not found" would make the client delete its copy of a configuration.
        return Err(Failure::general(
            300,
            "Server is starting,please try later.",
        ));
    }
    if message.kind == "ServerCheckRequest" {
        let answer = Object::success().with("connectionId", connection.id());
        return Ok((
            "ServerCheckResponse",
            answer.with("supportAbilityNegotiation", true),
        ));
    }
    let setup = match connection.setup() {
        Some(setup) => setup,
        None => (timeout(SETUP_TIMEOUT, connection.until_set_up()).await)
            .map_err(|_| Failure::general(301, "Connection is unregistered."))?,
    };
    if message.kind == "HealthCheckRequest" {
        return Ok(("HealthCheckResponse", Object::success()));
    }
    let Some((kind, parse)) = route(&message.kind) else {
        return Err(Failure::general(
            302,
            format_args!("RequestHandler Not Found: {}", message.kind),
        ));
    };
    let answered = async move {
        let user = authenticate(app, &message)?;
        if message.body.len() > MAX_UNPERMITTED {
            admit_long(&message, user.as_ref()).await?;
        }
        if let Some(user) = &user {
            connection.interests().note_user(&user.name, &user.access);
        }
        let request = parse(&message)?;
        drop(message); // The memory of a long content.
        let call = &Call {
            app,
            connection,
            setup,
            user,
        };
        match request {
            Request::Config(request) => request.answer(call).await,
            Request::Naming(request) => request.answer(call).await,
            Request::Watch(request) => request.answer(call).await,
            Request::Lock(change) => locks::answer(change, call).await,
        }
    };
    // Boxed, so that the future of a call, which is copied several times, stays small.
    let mut answered = Box::pin(answered);
    match cost::meter(connection.budgets.requests.clone(), answered.as_mut()).await {
        Ok(answer) => Ok((kind, answer)),
        Err(failure) if failure.is_general => Err(failure),
        Err(failure) => Ok((
            kind,
            with_defaults(kind, Object::failure(failure.code, &failure.message)),
        )),
    }
}

/// Checks the sender of a long request and charges its memory, before it is parsed.
async fn admit_long(message: &Message, user: Option<&User>) -> Result<(), Refusal> {
    let has_permission = |user: &User| {
        let has = |action| user.access.permitted(&user.name, action).next().is_some();
        user.is_admin() || has(Action::Read) || has(Action::Write)
    };
    if !user.is_none_or(has_permission) {
        return Err(Refusal::denied());
    }
    cost::prepare(2 * message.body.len()).await?;
    cost::prepare(cost::json_bytes(&message.body).saturating_mul(2)).await
}

/// Adds the fields without which the Rust client cannot read a failure.
fn with_defaults(kind: &str, failure: Object) -> Object {
    match kind {
        "ConfigQueryResponse" => failure.with("lastModified", 0).with("beta", false),
        _ => failure,
    }
}
