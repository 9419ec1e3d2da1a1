//! The fuzz checks for services, which the crate's `fuzzing.rs` calls.

use super::beats;
use super::fields::Fields;
use crate::http::parameters::Parameters;
use crate::store::access::permission::Action;
use crate::store::naming::names::{
    DEFAULT_CLUSTER, DEFAULT_NAMESPACE, Rejection, full_name, metadata, short_name,
};
use crate::store::naming::service::ServiceKey;
use crate::store::naming::state::{Change, State};
use crate::store::naming::views::ListRequest;

fn registration(text: &str) -> Result<Change, Rejection> {
    let beat = beats::read(text)?;
    let cluster = beat.cluster.as_deref().unwrap_or(DEFAULT_CLUSTER);
    let service = ServiceKey::new(DEFAULT_NAMESPACE, "g@@s");
    beats::registration(service, cluster, beat.port, &beat)
}

/// A beat that is accepted registers an instance, which every server reads in the same way from its
/// log.
pub(crate) fn beat(text: &str) {
    let Ok(change) = registration(text) else {
        return;
    };
    let written = postcard::to_stdvec(&change).expect("memory takes it");
    let read = postcard::from_bytes(&written).expect("a change of this server");
    assert_eq!(format!("{change:?}"), format!("{read:?}"));
    let mut state = State::default();
    state.apply(read, 1);
    state.check().expect("a consistent state");
    let (key, service) = state.services.iter().next().expect("it is registered");
    assert_eq!(service.instances.len(), 1);
    let request = ListRequest {
        namespace: key.namespace.to_string(),
        service: key.name.to_string(),
        clusters: String::new(),
        healthy_only: false,
        env: String::new(),
        wants_full_names: false,
        is_check: false,
    };
    let list = serde_json::to_string(&request.answer(&state, 1, 1)).expect("a list");
    let list: serde_json::Value = serde_json::from_str(&list).expect("JSON");
    assert_eq!(list["hosts"].as_array().map(Vec::len), Some(1), "{list}");
    assert_eq!(short_name(&key.name), "s");
}

/// An accepted name is accepted again, as the same one, and metadata means the same when it is sent
/// back.
pub(crate) fn names(parameters: &Parameters) {
    const COUNT: usize = 7;
    let fields = Fields(parameters);
    let _ = (
        fields.service(Action::Read),
        fields.cluster(),
        fields.port(),
    );
    if let Ok(page) = fields.page(COUNT) {
        assert!(page.start <= page.end && page.end <= COUNT, "{page:?}");
    }
    if let Ok(name) = fields.service_name() {
        assert_eq!(full_name(&name, "other").as_ref(), Ok(&name));
    }
    if let Ok(read) = metadata(fields.text("metadata")) {
        let again = serde_json::to_string(&read).expect("texts");
        assert_eq!(metadata(&again), Ok(read));
    }
}
