//! Nacos's interfaces v2 and v3, whose answers have the envelope `{code, message, data}`.
//!
//! Each request is one of v1 with other names, and is passed on to that route. So all versions have the same checks and permissions.
//! `v2.rs` and `v3.rs` have the routes, `shapes.rs` the answers, and `failure.rs` the codes of refusals.

mod failure;
mod route;
mod shapes;
mod v2;
mod v3;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{FromRequest, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use serde_json::json;

use self::failure::Failure;
use self::shapes::{Asked, Reply};
use self::v2::Route;
use crate::app::App;
use crate::app::cost;
use crate::error::Refusal;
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
            answer.unwrap_or_else(|failure| failure.answer(&app))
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
) -> Result<Response, Failure> {
    let method: Method = request.method().clone();
    let mut parameters = Parameters::from_request(request, app).await?;
    let Some(route) = routes.iter().find(|it| it.fits(&method, &parameters)) else {
        let text = format!("{method} is not supported at this path");
        return Err(Refusal::new(StatusCode::METHOD_NOT_ALLOWED, text).into());
    };
    let head = route.translate(&mut parameters)?;
    let asked = Asked::of(&parameters);
    let Ok(answer) = v1.call(parameters.attach_to(head)).await;
    let shape = match route.shape {
        None if answer.status().is_success() => return Ok(answer),
        shape => shape,
    };
    let (head, body) = answer.into_parts();
    // The route of v1 has bounded it.
    let body = to_bytes(body, usize::MAX)
        .await
        .map_err(Refusal::internal)?;
    match shape.filter(|_| head.status.is_success()) {
        Some(shape) => {
            cost::prepare(4 * body.len()).await?;
            let reply = Reply { asked, head, body };
            let data = shape(&reply)?;
            let mut envelope = json!({ "code": 0, "message": "success" });
            envelope["data"] = data; // The macro would copy it.
            // The other headers describe a content: its type, its digest, its data key.
            let mut headers = reply.head.headers;
            headers.remove(header::CONTENT_TYPE);
            headers.remove(header::CONTENT_LENGTH);
            Ok((headers, app.json(&envelope)?).into_response())
        }
        None => Err(Failure::of_v1(head.status, &body, route)),
    }
}

/// A refusal in the envelope, for a route that has no counterpart in v1.
pub(super) fn refuse(app: &App, refusal: Refusal) -> Response {
    Failure::from(refusal).answer(app)
}
