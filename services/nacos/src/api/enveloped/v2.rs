//! The routes below `/nacos/v2`. `route.rs` explains their notation.

use super::route::Route;
use crate::http::envelope::Style;

const CONFIG: &str = "dataId group namespaceId>tenant";
pub(super) const PUBLICATION: &str = "content tag type appName desc use effect schema configTags>config_tags srcUser>src_user encryptedDataKey";
const SEARCH: &str = "dataId group tenant appName config_tags types config_detail>content";
pub(super) const PAGE: &str = "pageNo pageSize";
pub(super) const SERVICE: &str = "namespaceId groupName serviceName";
pub(super) const SETTINGS: &str = "protectThreshold metadata selector ephemeral";
pub(super) const INSTANCE: &str = "ip port clusterName ephemeral healthy weight enabled metadata";
pub(super) const BATCH: &str = "consistencyType instances metadata";
pub(super) const NEW_NAMESPACE: &str = "namespaceId>customNamespaceId namespaceName namespaceDesc";
pub(super) const NAMESPACE: &str =
    "namespaceId>namespace namespaceName>namespaceShowName namespaceDesc";

pub(super) fn route(request: &'static str, v1: &'static str, names: &[&'static str]) -> Route {
    Route::new(request, v1, names, Style::Enveloped)
}

/// A route whose success has no envelope.
pub(super) fn bare(request: &'static str, v1: &'static str, names: &[&'static str]) -> Route {
    Route::new(request, v1, names, Style::Bare)
}

#[rustfmt::skip]
pub(super) fn routes() -> Vec<Route> {
    vec![
        route("GET cs/config", "GET cs/configs", &[CONFIG, "tag"]),
        route("POST cs/config", "POST cs/configs", &[CONFIG, PUBLICATION]),
        route("DELETE cs/config", "DELETE cs/configs", &[CONFIG, "tag"]),
        bare("GET cs/config/searchDetail?search=accurate", "GET cs/configs?search=accurate", &[SEARCH, PAGE]),
        bare("GET cs/config/searchDetail", "GET cs/configs?search=blur", &[SEARCH, PAGE]),
        route("GET cs/history/configs", "GET cs/history/configs", &["namespaceId>tenant"]),
        route("GET cs/history", "GET cs/history", &[CONFIG, "nid"]),
        route("GET cs/history/list", "GET cs/history?search=accurate", &[CONFIG, PAGE]),
        route("GET cs/history/previous", "GET cs/history/previous", &[CONFIG, "id"]),

        route("GET ns/instance", "GET ns/instance", &[SERVICE, INSTANCE]),
        route("POST ns/instance", "POST ns/instance", &[SERVICE, INSTANCE]),
        route("PUT ns/instance", "PUT ns/instance", &[SERVICE, INSTANCE]),
        route("DELETE ns/instance", "DELETE ns/instance", &[SERVICE, INSTANCE]),
        bare("PATCH ns/instance", "PATCH ns/instance", &[SERVICE, INSTANCE, "cluster"]),
        bare("PUT ns/instance/beat", "PUT ns/instance/beat", &[SERVICE, INSTANCE, "beat"]),
        route("GET ns/instance/list", "GET ns/instance/list", &[SERVICE, "clusterName>clusters healthyOnly ip>clientIP port>udpPort app"]),
        route("PUT ns/instance/metadata/batch", "PUT ns/instance/metadata/batch", &[SERVICE, BATCH]),
        route("DELETE ns/instance/metadata/batch", "DELETE ns/instance/metadata/batch", &[SERVICE, BATCH]),
        route("GET ns/catalog/instances", "GET ns/catalog/instances", &[SERVICE, PAGE, "clusterName healthyOnly enabledOnly"]),
        route("PUT ns/health", "PUT ns/health/instance", &[SERVICE, INSTANCE]),
        route("PUT ns/health/instance", "PUT ns/health/instance", &[SERVICE, INSTANCE]),
        route("GET ns/service", "GET ns/catalog/service", &[SERVICE]),
        route("POST ns/service", "POST ns/service", &[SERVICE, SETTINGS]),
        route("PUT ns/service", "PUT ns/service?protectThreshold=0", &[SERVICE, SETTINGS]),
        route("DELETE ns/service", "DELETE ns/service", &[SERVICE]),
        route("GET ns/service/list", "GET ns/service/list?pageNo=1&pageSize=20", &[SERVICE, PAGE, "selector"]),
        route("GET ns/operator/metrics", "GET ns/operator/metrics", &["onlyStatus"]),
        route("GET ns/operator/switches", "GET ns/operator/switches", &[]),
        route("PUT ns/operator/switches", "PUT ns/operator/switches", &["entry value debug"]),
        route("GET ns/ops/metrics", "GET ns/operator/metrics", &["onlyStatus"]),
        route("GET ns/ops/switches", "GET ns/operator/switches", &[]),
        route("PUT ns/ops/switches", "PUT ns/operator/switches", &["entry value debug"]),

        route("GET console/namespace", "GET console/namespaces?show=all", &["namespaceId"]),
        route("POST console/namespace", "POST console/namespaces?customNamespaceId=", &[NEW_NAMESPACE]),
        route("PUT console/namespace", "PUT console/namespaces", &[NAMESPACE]),
        route("DELETE console/namespace", "DELETE console/namespaces", &["namespaceId"]),
        route("GET console/namespace/list", "GET console/namespaces", &[]),
        route("GET console/health/liveness", "GET console/health/liveness", &[]),
        route("GET console/health/readiness", "GET console/health/readiness", &[]),
        route("GET core/cluster/node/list", "GET core/cluster/nodes", &["address>keyword state"]),
        route("GET core/cluster/node/self", "GET core/cluster/self", &[]),
        route("GET core/cluster/node/self/health", "GET core/cluster/health", &[]),
    ]
}
