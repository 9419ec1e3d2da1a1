//! The messages of the pushes that `app/connections/interests.rs` finds due.

use common::budget::Exhausted;
use serde_json::{Value, json};

use super::answer::Object;
use super::envelope::encode;
use crate::app::App;
use crate::app::connections::connection::Connection;
use crate::app::connections::interests::{Event, Push};
use crate::app::connections::pattern::{Module, Name, Pattern};
use crate::app::lists::Reader;
use crate::app::spliced::Spliced;
use crate::store::naming::hosts::Query;
use crate::store::naming::names::{group_name, short_name};

/// A push with this id, framed.
pub(super) async fn message(
    app: &App,
    connection: &Connection,
    id: u64,
    push: &Push,
) -> Result<Spliced, Exhausted> {
    let (kind, object) = match push {
        Push::Config((key, tenant)) => {
            let object = Object::push(id, "config").with("dataId", key.data_id());
            (
                "ConfigChangeNotifyRequest",
                object.with("group", key.group()).with("tenant", &**tenant),
            )
        }
        Push::Service(subscribed @ (service, _)) => {
            let query = Query::subscribed(subscribed.clone());
            let stamp = || connection.stamp(subscribed);
            let list = app.list(&query, Reader::Push, stamp).await?;
            let object = Object::push(id, "naming")
                .with("namespace", &*service.namespace)
                .with("groupName", group_name(&service.name))
                .with("serviceName", short_name(&service.name))
                .with_list(&query, list);
            ("NotifySubscriberRequest", object)
        }
        Push::Sync {
            pattern,
            names,
            is_first: true,
        } => sync(id, pattern, "FUZZY_WATCH_INIT_NOTIFY", names),
        Push::Sync { pattern, names, .. } => {
            sync(id, pattern, "FUZZY_WATCH_DIFF_SYNC_NOTIFY", names)
        }
        Push::Finish(pattern) => sync(id, pattern, "FINISH_FUZZY_WATCH_INIT_NOTIFY", &[]),
        Push::Match(name @ Name::Config(_), event) => {
            let change = match event {
                Event::Added => "ADD_CONFIG",
                Event::Changed => "CONFIG_CHANGED",
                Event::Removed => "DELETE_CONFIG",
            };
            let object = Object::push(id, "config").with("groupKey", name.to_string());
            (
                "ConfigFuzzyWatchChangeNotifyRequest",
                object.with("changeType", change),
            )
        }
        Push::Match(name @ Name::Service(_), event) => {
            let change = match event {
                Event::Added | Event::Changed => "ADD_SERVICE",
                Event::Removed => "DELETE_SERVICE",
            };
            let object = Object::push(id, "naming")
                .with("serviceKey", name.to_string())
                .with("changedType", change)
                .with("syncType", "FUZZY_WATCH_RESOURCE_CHANGED");
            ("NamingFuzzyWatchChangeNotifyRequest", object)
        }
    };
    Ok(encode(kind, object.finish()))
}

fn sync(id: u64, pattern: &Pattern, sync_type: &str, names: &[Name]) -> (&'static str, Object) {
    let (kind, module, field, added) = match pattern.module {
        Module::Config => (
            "ConfigFuzzyWatchSyncRequest",
            "config",
            "groupKey",
            "ADD_CONFIG",
        ),
        Module::Naming => (
            "NamingFuzzyWatchSyncRequest",
            "naming",
            "serviceKey",
            "ADD_SERVICE",
        ),
    };
    let contexts =
        (names.iter()).map(|name| json!({field: name.to_string(), "changedType": added}));
    let object = Object::push(id, module)
        .with("groupKeyPattern", &*pattern.text)
        .with("syncType", sync_type)
        .with("totalBatch", 1)
        .with("currentBatch", 1)
        .with("contexts", contexts.collect::<Value>());
    (kind, object)
}
