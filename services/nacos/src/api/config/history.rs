//! The handlers for the history of configurations. To roll back, a client publishes an earlier
//! content again, as Nacos's console does.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;

use super::search::Page;
use super::{checks, v3};
use crate::app::App;
use crate::error::{Code, Refusal};
use crate::http::parameters::{Interface, Parameters};
use crate::http::responses::json_date;
use crate::store::access::permission::Action;
use crate::store::config::description::unless_erased;
use crate::store::config::history::{Details, Operation, Record};

#[derive(Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum Shown<'a> {
    /// Also for v2.
    V1 {
        id: String,
        last_id: i64,
        data_id: &'a str,
        group: &'a str,
        tenant: &'a str,
        app_name: &'a str,
        md5: Option<String>,
        #[serde(flatten)]
        change: Change,
        created_time: String,
        last_modified_time: String,
    },
    V3 {
        #[serde(flatten)]
        basic: v3::Basic<'a>,
        #[serde(flatten)]
        change: Change,
    },
}

/// The fields that all versions have.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Change {
    content: Option<Arc<str>>,
    src_ip: Arc<str>,
    src_user: Option<Arc<str>>,
    op_type: &'static str,
    /// The history has no gray releases.
    publish_type: &'static str,
    gray_name: &'static str,
    /// A record has neither the earlier description nor the earlier data key.
    ext_info: Option<()>,
    encrypted_data_key: Option<()>,
}

impl<'a> Shown<'a> {
    /// Lists leave out the content.
    fn new(interface: Interface, number: u64, record: &'a Record, with_content: bool) -> Self {
        let content = with_content.then(|| record.content.clone());
        let md5 = content.as_ref().map(|content| content.md5.to_string());
        let change = Change {
            content: content.map(|content| content.text),
            src_ip: record.source.ip.clone(),
            src_user: record.source.user.clone(),
            // With the spaces of Nacos's column, which its clients cut off.
            op_type: match record.operation {
                Operation::Insert => "I         ",
                Operation::Update => "U         ",
                Operation::Delete => "D         ",
            },
            publish_type: "formal",
            gray_name: "",
            ext_info: None,
            encrypted_data_key: None,
        };
        if interface == Interface::V3 {
            let basic = v3::Basic::of_record(number, record, md5);
            return Self::V3 { basic, change };
        }
        Self::V1 {
            id: number.to_string(),
            last_id: -1,
            data_id: record.key.data_id(),
            group: record.key.group(),
            tenant: record.key.tenant(),
            app_name: record.app_name.as_deref().unwrap_or_default(),
            md5,
            change,
            created_time: json_date(record.time_ms),
            last_modified_time: json_date(record.time_ms),
        }
    }
}

/// A record, with the details of a removal for the console.
#[derive(Serialize)]
struct Detailed<'a> {
    #[serde(flatten)]
    record: Shown<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    details: Option<ShownDetails<'a>>,
}

/// With the names of the parameters that restore them.
#[derive(Serialize)]
struct ShownDetails<'a> {
    r#type: &'static str,
    desc: Option<&'a str>,
    r#use: Option<&'a str>,
    effect: Option<&'a str>,
    schema: Option<&'a str>,
    config_tags: Option<&'a str>,
}

impl<'a> ShownDetails<'a> {
    fn new(Details { kind, description }: &'a Details) -> Self {
        Self {
            r#type: kind.name(),
            desc: unless_erased(&description.desc),
            r#use: unless_erased(&description.usage),
            effect: unless_erased(&description.effect),
            schema: unless_erased(&description.schema),
            config_tags: description.tags.as_deref(),
        }
    }
}

pub(super) async fn read(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let key = checks::key(&parameters, Action::Read)?;
    if parameters.is("search", "accurate") {
        let number = parameters.number::<usize>("pageNo")?.unwrap_or(1).max(1);
        let size = parameters.number::<usize>("pageSize")?.unwrap_or(100);
        let state = app.shared.state().config.clone();
        let show = |(number, record)| Shown::new(parameters.interface, number, record, false);
        let records = state
            .changes_of(&key)
            .map(|(number, record)| (number, &**record));
        return parameters
            .style
            .json(&Page::new(records, (number, size.clamp(1, 500)), show));
    }
    let missing = || {
        Refusal::internal("Required Long parameter 'nid' is not present").with_code(Code::Missing)
    };
    let number = parameters.number("nid")?.ok_or_else(missing)?;
    let record = app.shared.state().config.history().get(number).cloned();
    match record {
        None => no_record(&parameters),
        Some(record) if record.key == key => {
            let details = record.details.as_deref();
            parameters.style.json(&Detailed {
                record: Shown::new(parameters.interface, number, &record, true),
                details: (details.filter(|_| parameters.is_of_console())).map(ShownDetails::new),
            })
        }
        Some(_) => {
            let text = "Please check dataId and group.";
            Err(Refusal::new(StatusCode::FORBIDDEN, text))
        }
    }
}

/// The last change of the configuration with an id.
pub(super) async fn previous(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let key = checks::key(&parameters, Action::Read)?;
    let missing = || {
        Refusal::internal("Required Long parameter 'id' is not present").with_code(Code::Missing)
    };
    let id: u64 = parameters.number("id")?.ok_or_else(missing)?;
    let found = {
        let state = app.shared.state();
        let mut records = state.config.changes_of(&key);
        let found = records.find(|(_, record)| record.config == id);
        found.map(|(number, record)| (number, record.clone()))
    };
    match found {
        None => no_record(&parameters),
        Some((number, record)) => {
            parameters
                .style
                .json(&Shown::new(parameters.interface, number, &record, true))
        }
    }
}

/// Nacos's answers for a record that does not exist.
fn no_record(parameters: &Parameters) -> Result<Response, Refusal> {
    match parameters.interface {
        Interface::V1 => parameters.style.nothing(),
        Interface::V2 => parameters.style.json(&()),
        Interface::V3 => Err(Refusal::illegal("the history has no such record")),
    }
}
