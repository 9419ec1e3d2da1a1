//! The request that acquires or releases a lock (`store/locks.rs`). As in Nacos, no permission
//! covers locks: every user may use them.

use serde::Deserialize;

use super::answer::{Failure, Object};
use super::call::Call;
use super::envelope::Message;
use super::fields::given;
use crate::store::locks::{Answer, Change};

const MAX_KEY_BYTES: usize = 512;
/// How long a lock lasts if its client does not say so, and at most.
const DEFAULT_MS: u64 = 30_000;
const MAX_MS: u64 = 30 * 60_000;

pub(super) fn parse(message: &Message) -> Result<Change, Failure> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Fields {
        lock_operation_enum: Option<String>,
        lock_instance: Option<Lock>,
    }

    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Lock {
        key: Option<String>,
        expired_time: Option<i64>,
    }

    let fields: Fields = message.json()?;
    let lock = fields.lock_instance.unwrap_or_default();
    let Some(key) = (lock.key).filter(|key| (1..=MAX_KEY_BYTES).contains(&key.len())) else {
        return Err(Failure::invalid(format_args!(
            "the key of a lock has 1 to {MAX_KEY_BYTES} bytes"
        )));
    };
    let duration_ms = lock.expired_time.and_then(|ms| u64::try_from(ms).ok());
    let (key, duration_ms) = (key.into(), duration_ms.unwrap_or(DEFAULT_MS).min(MAX_MS));
    match given(&fields.lock_operation_enum) {
        Some("ACQUIRE") => Ok(Change::Acquire { key, duration_ms }),
        Some("RELEASE") => Ok(Change::Release { key }),
        _ => Err(Failure::invalid(
            "lockOperationEnum is neither ACQUIRE nor RELEASE",
        )),
    }
}

pub(super) async fn answer(change: Change, call: &Call<'_>) -> Result<Object, Failure> {
    match call.app.propose(change).await? {
        Answer::TooMany => Err(Failure::new(500, "the cluster has its maximum of locks")),
        answer => Ok(Object::success().with("result", answer == Answer::Done)),
    }
}
