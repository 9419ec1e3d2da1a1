//! The additions that only the console gets in the answers of Nacos's routes.

use serde::Serialize;

use super::parameters::Parameters;
use crate::store::checked::Editable;

/// The view of an item, with the item's fingerprint (`store/checked.rs`) for the console.
#[derive(Serialize)]
pub(crate) struct Fingerprinted<T> {
    #[serde(flatten)]
    view: T,
    /// As text, since a number of JavaScript has only 53 bits.
    #[serde(skip_serializing_if = "Option::is_none")]
    fingerprint: Option<String>,
}

impl Parameters {
    /// Whether this server's console has sent the request.
    pub(crate) fn is_of_console(&self) -> bool {
        self.header("request-source") == Some("console")
    }

    pub(crate) fn fingerprinted<T>(&self, view: T, item: &impl Editable) -> Fingerprinted<T> {
        let fingerprint = self.is_of_console().then(|| item.fingerprint().to_string());
        Fingerprinted { view, fingerprint }
    }
}
