//! Nacos's interfaces v2 and v3, whose answers have the envelope `{code, message, data}`.
//!
//! A request gets the parameter names of v1, and goes to the same handler. So all versions have the
//! same checks and permissions. The handler encodes its result once, in the form of the request's
//! version (`http/envelope.rs`). `v2.rs` and `v3.rs` have the routes.

mod route;
mod v2;
mod v3;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::{FromRequest, Request, State};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use axum::routing::any;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;

use self::route::Route;
use crate::app::App;
use crate::error::Refusal;
use crate::http::envelope::refuse;
use crate::http::parameters::Parameters;

type V1 = TowerToHyperService<Router>;

/// The routes of both versions below the context path. `v1` has the check of permissions.
pub(crate) fn routes(app: &Arc<App>, v1: Router<Arc<App>>) -> Router<Arc<App>> {
    let v1 = TowerToHyperService::new(v1.with_state(app.clone()));
    let mut by_path = BTreeMap::<_, Vec<_>>::new();
    for (version, routes) in [("v2", v2::routes()), ("v3", v3::routes())] {
        for route in routes {
            let path = format!("{}/{version}/{}", app.options.context_path, route.path);
            by_path.entry(path).or_default().push(route);
        }
    }
    let add = |router: Router<Arc<App>>, (path, routes): (String, Vec<Route>)| {
        let target = Arc::new((v1.clone(), routes));
        let handler = |State(app): State<Arc<App>>, request| async move {
            let answer = serve(&app, &target.0, &target.1, request).await;
            answer.unwrap_or_else(|refusal| refuse(&refusal))
        };
        router.route(&path, any(handler))
    };
    by_path.into_iter().fold(Router::new(), add)
}

/// Answers a request by the first of the routes of its path that fits.
async fn serve(
    app: &Arc<App>,
    v1: &V1,
    routes: &[Route],
    request: Request,
) -> Result<Response, Refusal> {
    let method: Method = request.method().clone();
    let mut parameters = Parameters::from_request(request, app).await?;
    let Some(route) = routes.iter().find(|it| it.fits(&method, &parameters)) else {
        let text = format!("{method} is not supported at this path");
        return Err(Refusal::new(StatusCode::METHOD_NOT_ALLOWED, text));
    };
    let head = route.translate(&mut parameters)?;
    let Ok(answer) = v1.call(parameters.attach_to(head)).await;
    let Some(refusal) = answer.extensions().get::<Refusal>() else {
        return Ok(answer);
    };
    let mut answer = refuse(refusal);
    if route.is_for_clients() && refusal.status == StatusCode::NOT_FOUND {
        *answer.status_mut() = StatusCode::OK;
    }
    Ok(answer)
}
