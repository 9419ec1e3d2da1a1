//! The import records that imports keep at the target, as data of `ns/raft/datum`.

use std::collections::BTreeMap;

use axum::http::Method;
use serde_json::Value;

use super::client::{BODY, Client, Failure};
use crate::store::first_import::{FINISHED, KEY, RUNNING};

const PATH: &str = "v1/ns/raft/datum";

/// Notes the start of an import, if the target has never had a configuration.
pub(super) async fn begin(target: &Client) -> Result<(), Failure> {
    let cluster = target.get("v1/console/cluster", &[]).await?;
    if cluster["configurationChanges"] == 0 && read(target, KEY).await?.is_null() {
        write(target, KEY, RUNNING).await?;
    }
    Ok(())
}

/// Notes that an import has copied all that it can.
pub(super) async fn finish(target: &Client) -> Result<(), Failure> {
    write(target, KEY, FINISHED).await
}

pub(super) fn key_of_item(hash: u64) -> String {
    format!("{KEY}.{hash:016x}")
}

/// Reads the bases of an item (`merge.rs`). The import record is one text, with `PART:CHECKSUM` for
/// each.
pub(super) async fn read_bases(target: &Client, key: &str) -> Result<BTreeMap<u64, u64>, Failure> {
    let import_record = read(target, key).await?;
    let number = |text| u64::from_str_radix(text, 16).ok();
    let pairs = import_record.as_str().unwrap_or_default().split(' ');
    let pairs = pairs.filter_map(|pair| pair.split_once(':'));
    Ok(pairs
        .filter_map(|(part, sum)| number(part).zip(number(sum)))
        .collect())
}

pub(super) async fn write_bases(
    target: &Client,
    key: &str,
    bases: &BTreeMap<u64, u64>,
) -> Result<(), Failure> {
    let pairs = Vec::from_iter(bases.iter().map(|(part, sum)| format!("{part:x}:{sum:x}")));
    write(target, key, &format!(r#""{}""#, pairs.join(" "))).await
}

/// `null` if there is no such import record.
async fn read(target: &Client, key: &str) -> Result<Value, Failure> {
    let data = target.get(PATH, &[("keys", key)]).await?;
    Ok(data[0]["value"].clone())
}

async fn write(target: &Client, key: &str, json: &str) -> Result<(), Failure> {
    let body = format!(r#"{{"key":"{key}","value":{json}}}"#);
    target
        .send(Method::POST, PATH, &[(BODY, &body)])
        .await
        .map(drop)
}
