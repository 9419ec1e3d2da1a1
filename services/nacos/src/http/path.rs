//! Normalizes paths: Nacos's web server accepts doubled slashes, and one at the end. Scripts that
//! join addresses send both.

use axum::http::Uri;

/// The versions of Nacos's interface, as they stand in a path.
pub(crate) const VERSIONS: [&str; 3] = ["/v1/", "/v2/", "/v3/"];

/// Removes these slashes from a path of the interface. The console needs the slash at the end of
/// its own.
pub(crate) fn normalize(uri: &mut Uri) {
    let path = uri.path();
    let is_normal = !path.ends_with('/') && !path.contains("//");
    if is_normal || !VERSIONS.iter().any(|version| path.contains(version)) {
        return;
    }
    let parts = path.split('/').filter(|part| !part.is_empty());
    let mut normal: String = parts.flat_map(|part| ["/", part]).collect();
    normal.extend(uri.query().into_iter().flat_map(|query| ["?", query]));
    if let Ok(normal) = normal.parse() {
        *uri = normal;
    }
}
