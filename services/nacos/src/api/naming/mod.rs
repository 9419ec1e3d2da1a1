//! The requests of Nacos's naming service, below `/nacos/v1`.

mod beats;
mod catalog;
mod fields;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod instances;
mod loose;
pub(super) mod operator;
mod services;

use std::sync::Arc;

use axum::Router;
use axum::response::Response;
use axum::routing::{any, get, put};

use crate::app::App;
use crate::error::Refusal;
use crate::http::envelope::Style;
use crate::http::parameters::Parameters;
use crate::http::responses::json;
use crate::store::checked::NamingIf;
use crate::store::naming::names::Rejection;
use crate::store::naming::service::{InstanceKey, ServiceKey};
use crate::store::naming::state::{Answer, Change};

pub(crate) fn routes() -> Router<Arc<App>> {
    let instance = get(instances::read)
        .post(instances::register)
        .put(instances::update)
        .patch(instances::patch)
        .delete(instances::deregister);
    let service = get(services::read)
        .post(services::create)
        .put(services::update)
        .delete(services::remove);
    let metadata = put(instances::set_metadata).delete(instances::remove_metadata);
    let health = put(instances::set_health);
    let ns = Router::new()
        .route("/instance", instance)
        .route("/instance/list", get(instances::list))
        .route("/instance/beat", put(beats::take))
        .route("/instance/statuses", any(instances::statuses))
        .route("/instance/metadata/batch", metadata)
        .route("/health", health.clone())
        .route("/health/instance", health)
        .route("/health/server", any(operator::hello))
        .route("/health/checkers", get(operator::checkers))
        .route("/service", service)
        .route("/service/list", get(services::list))
        .route("/service/names", any(services::names))
        .route("/service/subscribers", get(services::subscribers))
        .route("/service/selector/types", get(services::selector_types))
        .route("/service/checksum", put(services::checksum))
        .route("/cluster", put(services::put_cluster))
        .route("/catalog/service", get(catalog::service))
        .route("/catalog/instances", any(catalog::instances))
        .route("/catalog/services", get(catalog::services))
        .route("/ops/metrics", get(operator::metrics))
        .route("/ops/push/state", any(operator::pushes))
        .route(
            "/ops/switches",
            get(operator::switches).put(operator::set_switch),
        )
        .route("/operator/metrics", get(operator::metrics))
        .route("/operator/push/state", any(operator::pushes))
        .route("/operator/servers", get(operator::servers))
        .route(
            "/operator/switches",
            get(operator::switches).put(operator::set_switch),
        );
    Router::new().nest("/ns", ns)
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Self {
        let status = rejection.status.try_into();
        Self {
            code: rejection.code,
            ..Self::new(status.unwrap_or_default(), rejection.text)
        }
    }
}

impl App {
    /// Makes a change whose success is all that its client wants to know.
    async fn change_naming(&self, style: Style, change: Change) -> Result<Response, Refusal> {
        self.propose_naming(change).await?;
        style.text("ok")
    }

    /// Makes an operator's change of a service or of one of its instances. The console adds the
    /// fingerprint `seen` of that item as a condition.
    async fn edit_naming(
        &self,
        parameters: &Parameters,
        service: ServiceKey,
        instance: Option<InstanceKey>,
        change: Change,
    ) -> Result<Response, Refusal> {
        let Some(seen) = parameters.number("seen")? else {
            return self.change_naming(parameters.style, change).await;
        };
        let checked = NamingIf {
            service,
            instance,
            seen,
            change,
        };
        match self.propose_naming_if(checked).await? {
            Answer::Rejected(rejection) => Err(rejection.into()),
            _ => parameters.style.text("ok"),
        }
    }

    /// Makes a change, and turns its rejection into a refusal.
    async fn propose_naming(&self, change: Change) -> Result<Answer, Refusal> {
        match self.propose(change).await? {
            Answer::Rejected(rejection) => Err(rejection.into()),
            answer => Ok(answer),
        }
    }
}
