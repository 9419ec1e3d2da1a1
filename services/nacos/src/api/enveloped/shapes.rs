//! The `data` of answers in v2 and v3, made from the answers of v1.

use axum::body::Bytes;
use axum::http::response::Parts;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Iso8601;

use super::failure::{Code, Failure};
use crate::api::config::ModifiedMs;
use crate::app::cost;
use crate::error::Refusal;
use crate::http::parameters::Parameters;
use crate::store::naming::names::{DEFAULT_NAMESPACE, SEPARATOR, group_name, short_name};

pub(super) type Data = Result<Value, Failure>;
pub(super) type Shape = fn(&Reply) -> Data;

/// The paging parameters of a request, which its answer repeats.
pub(super) struct Asked {
    page_number: u64,
    page_size: u64,
}

impl Asked {
    pub(super) fn of(parameters: &Parameters) -> Self {
        let number = |name| parameters.number(name).ok().flatten().unwrap_or(1_u64);
        Self {
            page_number: number("pageNo").max(1),
            page_size: number("pageSize").max(1),
        }
    }
}

/// A successful answer of v1.
pub(super) struct Reply {
    pub(super) asked: Asked,
    pub(super) head: Parts,
    pub(super) body: Bytes,
}

impl Reply {
    fn header(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.head.headers.get(name)?.as_bytes()).ok()
    }

    /// A page of v3 with these items.
    fn page(&self, count: &Value, items: Value) -> Value {
        let count = count.as_u64().unwrap_or_default();
        json!({
            "totalCount": count,
            "pageNumber": self.asked.page_number,
            "pagesAvailable": count.div_ceil(self.asked.page_size),
            "pageItems": items,
        })
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// An object with some fields of another. `names` has spaces between them, each as `name` or `name>new_name`.
fn pick(object: &Value, names: &str) -> Value {
    let fields = names.split_whitespace().map(|name| {
        let (name, new_name) = name.split_once('>').unwrap_or((name, name));
        (new_name, object[name].clone())
    });
    fields.collect()
}

fn each_on_page(mut page: Value, show: impl Fn(&Value) -> Value) -> Value {
    page["pageItems"] = items(&page["pageItems"]).map(show).collect();
    page
}

/// The answer is a text, such as `ok` or a content.
pub(super) fn text(reply: &Reply) -> Data {
    Ok(str::from_utf8(&reply.body)
        .map_err(Refusal::internal)?
        .into())
}

/// The answer is JSON, or empty if there is no such thing.
pub(super) fn same(reply: &Reply) -> Data {
    if reply.body.is_empty() {
        return Err(Code::NOT_FOUND.because("it does not exist"));
    }
    cost::charge_json(&reply.body)?;
    Ok(serde_json::from_slice(&reply.body).map_err(Refusal::internal)?)
}

/// The `data` in the envelope of v1.
pub(super) fn data(reply: &Reply) -> Data {
    let mut envelope = same(reply)?;
    match envelope["code"].as_u64() {
        Some(code @ 201..) => Err(Code::of_archive(code as u32).because(envelope["data"].take())),
        _ => Ok(envelope["data"].take()),
    }
}

/// The `message` in the envelope of v1.
pub(super) fn message(reply: &Reply) -> Data {
    Ok(same(reply)?["message"].take())
}

pub(super) fn ok(_: &Reply) -> Data {
    Ok("ok".into())
}

pub(super) fn content(reply: &Reply) -> Data {
    let modified = reply.head.extensions.get::<ModifiedMs>();
    Ok(json!({
        "resultCode": 200,
        "errorCode": 0,
        "success": true,
        "message": null,
        "requestId": null,
        "content": text(reply)?,
        "md5": reply.header("content-md5"),
        "contentType": reply.header("config-type"),
        "encryptedDataKey": reply.header("encrypted-data-key"),
        "lastModified": modified.map(|modified| modified.0),
        "beta": reply.header("isbeta").is_some(),
        "tag": reply.header("vipserver-tag"),
    }))
}

/// The fields that all forms of a configuration have in v3, and `more`.
fn configuration(of_v1: &Value, more: &str) -> Value {
    let names = "dataId group>groupName tenant>namespaceId md5 type appName createTime modifyTime";
    let mut shown = pick(of_v1, &format!("{names} {more}"));
    let id = of_v1["id"].as_str().and_then(|id| id.parse::<u64>().ok());
    shown["id"] = id.into();
    if shown["namespaceId"] == "" {
        shown["namespaceId"] = DEFAULT_NAMESPACE.into();
    }
    shown
}

/// The further fields of a single configuration or beta.
const DETAILS: &str = "content desc configTags createUser createIp encryptedDataKey";

pub(super) fn configuration_in_full(reply: &Reply) -> Data {
    Ok(configuration(&same(reply)?, DETAILS))
}

pub(super) fn all_configurations(reply: &Reply) -> Data {
    Ok(items(&same(reply)?)
        .map(|item| configuration(item, ""))
        .collect())
}

pub(super) fn configurations(reply: &Reply) -> Data {
    Ok(each_on_page(same(reply)?, |item| configuration(item, "")))
}

pub(super) fn beta(reply: &Reply) -> Data {
    let beta = data(reply)?;
    if beta.is_null() {
        return Err(Code::NOT_FOUND.because("the configuration has no beta"));
    }
    let rule = json!({ "type": "beta", "version": "1.0.0", "expr": beta["betaIps"], "priority": i32::MAX });
    let mut shown = configuration(&beta, DETAILS);
    (shown["grayName"], shown["grayRule"]) = ("beta".into(), rule.to_string().into());
    Ok(shown)
}

pub(super) fn listeners(reply: &Reply) -> Data {
    let mut shown = pick(&same(reply)?, "lisentersGroupkeyStatus>listenersStatus");
    shown["queryType"] = "config".into();
    Ok(shown)
}

/// The configurations to which one client listens.
pub(super) fn listened(reply: &Reply) -> Data {
    let mut shown = listeners(reply)?;
    shown["queryType"] = "ip".into();
    Ok(shown)
}

fn record(of_v1: &Value) -> Value {
    let mut shown = configuration(
        of_v1,
        "content srcIp srcUser opType publishType grayName extInfo encryptedDataKey",
    );
    let date = of_v1["lastModifiedTime"].as_str().unwrap_or_default();
    let date = OffsetDateTime::parse(&date.replace("+0000", "Z"), &Iso8601::DEFAULT);
    let ms = date.map(|date| (date.unix_timestamp_nanos() / 1_000_000) as i64);
    let ms = ms.unwrap_or_default();
    (shown["createTime"], shown["modifyTime"]) = (ms.into(), ms.into());
    shown
}

pub(super) fn change(reply: &Reply) -> Data {
    Ok(record(&same(reply)?))
}

pub(super) fn changes(reply: &Reply) -> Data {
    Ok(each_on_page(same(reply)?, record))
}

/// In v3 the default namespace has an id, and the others have the type 1.
fn with_id(mut namespace: Value) -> Value {
    if namespace["namespace"] == "" {
        namespace["namespace"] = DEFAULT_NAMESPACE.into();
    } else {
        namespace["type"] = 1.into();
    }
    namespace
}

pub(super) fn namespace(reply: &Reply) -> Data {
    same(reply).map(with_id)
}

pub(super) fn namespaces(reply: &Reply) -> Data {
    Ok(items(&data(reply)?).cloned().map(with_id).collect())
}

pub(super) fn namespace_added(reply: &Reply) -> Data {
    let why = "its id is in use, or has other characters than letters, digits, - and _";
    match same(reply)? {
        Value::Bool(false) => Err(Code::BAD_NAMESPACE.because(why)),
        added => Ok(added),
    }
}

/// 1 for `true`.
pub(super) fn count(reply: &Reply) -> Data {
    Ok(u8::from(same(reply)? == true).into())
}

pub(super) fn beat(reply: &Reply) -> Data {
    match same(reply)?["code"] == 10_200 {
        true => ok(reply),
        false => Err(Code::NO_INSTANCE.with_success().because(Value::Null)),
    }
}

/// The hosts of a list for clients.
pub(super) fn hosts(reply: &Reply) -> Data {
    Ok(same(reply)?["hosts"].take())
}

/// Unlike by gRPC, the name includes the group.
pub(super) fn service_info(reply: &Reply) -> Data {
    let mut list = same(reply)?;
    let names = ["groupName", "name"].map(|it| list[it].as_str().unwrap_or_default());
    list["name"] = names.join(SEPARATOR).into();
    Ok(list)
}

/// The instances of a cluster for operators, with the disabled ones.
pub(super) fn instances(reply: &Reply) -> Data {
    Ok(same(reply)?["list"].take())
}

pub(super) fn counted_instances(reply: &Reply) -> Data {
    Ok(pick(&same(reply)?, "count list>instances"))
}

pub(super) fn instance(reply: &Reply) -> Data {
    let names = "service>serviceName ip port clusterName weight healthy instanceId metadata";
    Ok(pick(&same(reply)?, names))
}

pub(super) fn service_names(reply: &Reply) -> Data {
    Ok(pick(&same(reply)?, "count doms>services"))
}

pub(super) fn services(reply: &Reply) -> Data {
    let mut list = same(reply)?;
    let services = list["serviceList"].take();
    Ok(reply.page(&list["count"], services))
}

pub(super) fn subscribers(reply: &Reply) -> Data {
    let list = same(reply)?;
    let subscribers = items(&list["subscribers"]).map(|subscriber| {
        let mut shown = pick(
            subscriber,
            "namespaceId ip port addrStr>address agent app>appName",
        );
        let name = subscriber["serviceName"].as_str().unwrap_or_default();
        shown["groupName"] = group_name(name).into();
        shown["serviceName"] = short_name(name).into();
        shown
    });
    let mut page = reply.page(&list["count"], subscribers.collect());
    page["complete"] = list["complete"].clone();
    Ok(page)
}

/// The first user.
pub(super) fn user(reply: &Reply) -> Data {
    Ok(pick(&same(reply)?, "username"))
}
