//! The routes below `/nacos/v3`. `route.rs` explains their notation.

use super::shapes as to;
use super::v2::{
    BATCH, INSTANCE, NAMESPACE, NEW_NAMESPACE, PAGE, PUBLICATION, Route, SERVICE, SETTINGS, bare,
    route,
};

const CONFIG: &str = "dataId groupName>group namespaceId>tenant";
const SEARCH: &str = "appName configTags>config_tags configDetail>content type>types";
const CHECKS: &str = "clusterName checkPort useInstancePort4Check healthChecker metadata";
const SERVICES: &str =
    "namespaceId serviceNameParam groupNameParam withInstances ignoreEmptyService>hasIpCount";
const PERMISSION: &str = "role resource action";

#[rustfmt::skip]
pub(super) fn routes() -> Vec<Route> {
    let exact_list = "GET cs/configs?search=accurate&withContent=false&dataId=&group=&pageNo=1&pageSize=100";
    let list = "GET cs/configs?search=blur&withContent=false&dataId=&group=&pageNo=1&pageSize=100";
    vec![
        route("GET client/cs/config", "GET cs/configs", &[CONFIG], to::content),
        route("POST client/ns/instance?heartBeat=true", "PUT ns/instance/beat", &[SERVICE, INSTANCE], to::beat),
        route("POST client/ns/instance", "POST ns/instance", &[SERVICE, INSTANCE], to::text),
        route("DELETE client/ns/instance", "DELETE ns/instance", &[SERVICE, INSTANCE], to::text),
        route("GET client/ns/instance/list", "GET ns/instance/list", &[SERVICE, "clusterName>clusters healthyOnly"], to::hosts),

        route("GET admin/cs/config", "GET cs/configs?show=all", &[CONFIG], to::configuration_in_full),
        route("POST admin/cs/config", "POST cs/configs", &[CONFIG, PUBLICATION], to::same),
        route("DELETE admin/cs/config", "DELETE cs/configs", &[CONFIG, "tag"], to::same),
        route("DELETE admin/cs/config/batch", "DELETE cs/configs?delType=ids", &["ids"], to::data),
        route("GET admin/cs/config/list?search=accurate", exact_list, &[CONFIG, SEARCH, PAGE], to::configurations),
        route("GET admin/cs/config/list", list, &[CONFIG, SEARCH, PAGE], to::configurations),
        route("GET admin/cs/config/listener", "GET cs/configs/listener", &[CONFIG], to::listeners),
        route("GET admin/cs/config/beta", "GET cs/configs?beta=true", &[CONFIG], to::beta),
        route("DELETE admin/cs/config/beta", "DELETE cs/configs?beta=true", &[CONFIG], to::data),
        route("POST admin/cs/config/import", "POST cs/configs?import=true", &["namespaceId>namespace policy src_user charset"], to::data),
        route("POST admin/cs/config/clone", "POST cs/configs?clone=true", &["namespaceId>tenant policy src_user"], to::data),
        bare("GET admin/cs/config/export", "GET cs/configs?exportV2=true", &[CONFIG, "appName ids"]),
        route("GET admin/cs/listener", "GET cs/listener", &["ip all namespaceId>tenant"], to::listened),
        route("GET admin/cs/history/configs", "GET cs/history/configs", &["namespaceId>tenant"], to::all_configurations),
        route("GET admin/cs/history", "GET cs/history", &[CONFIG, "nid"], to::change),
        route("GET admin/cs/history/list", "GET cs/history?search=accurate", &[CONFIG, PAGE], to::changes),
        route("GET admin/cs/history/previous", "GET cs/history/previous", &[CONFIG, "id"], to::change),

        route("GET admin/ns/instance", "GET ns/instance", &[SERVICE, INSTANCE], to::same),
        route("POST admin/ns/instance", "POST ns/instance", &[SERVICE, INSTANCE], to::text),
        route("PUT admin/ns/instance", "PUT ns/instance", &[SERVICE, INSTANCE], to::text),
        route("DELETE admin/ns/instance", "DELETE ns/instance", &[SERVICE, INSTANCE], to::text),
        route("PUT admin/ns/instance/partial", "PATCH ns/instance", &[SERVICE, INSTANCE], to::text),
        route("GET admin/ns/instance/list", "GET ns/catalog/instances?clusterName=DEFAULT", &[SERVICE, "clusterName healthyOnly"], to::instances),
        route("PUT admin/ns/instance/metadata/batch", "PUT ns/instance/metadata/batch", &[SERVICE, BATCH], to::same),
        route("DELETE admin/ns/instance/metadata/batch", "DELETE ns/instance/metadata/batch", &[SERVICE, BATCH], to::same),
        route("PUT admin/ns/health/instance", "PUT ns/health/instance", &[SERVICE, INSTANCE], to::text),
        route("GET admin/ns/health/checkers", "GET ns/health/checkers", &[], to::same),
        route("GET admin/ns/service", "GET ns/catalog/service", &[SERVICE], to::same),
        route("POST admin/ns/service", "POST ns/service", &[SERVICE, SETTINGS], to::text),
        route("PUT admin/ns/service", "PUT ns/service?protectThreshold=0", &[SERVICE, SETTINGS], to::text),
        route("DELETE admin/ns/service", "DELETE ns/service", &[SERVICE], to::text),
        route("GET admin/ns/service/list", "GET ns/catalog/services?pageNo=1&pageSize=100", &[SERVICES, PAGE], to::services),
        route("GET admin/ns/service/subscribers", "GET ns/service/subscribers?pageNo=1&pageSize=100", &[SERVICE, PAGE], to::subscribers),
        route("GET admin/ns/service/selector/types", "GET ns/service/selector/types", &[], to::data),
        route("PUT admin/ns/cluster", "PUT ns/cluster", &[SERVICE, CHECKS], to::text),
        route("GET admin/ns/ops/metrics", "GET ns/operator/metrics", &["onlyStatus"], to::same),
        route("GET admin/ns/ops/switches", "GET ns/operator/switches", &[], to::same),
        route("PUT admin/ns/ops/switches", "PUT ns/operator/switches", &["entry value debug"], to::text),

        route("GET admin/core/namespace", "GET console/namespaces?show=all", &["namespaceId"], to::namespace),
        route("POST admin/core/namespace", "POST console/namespaces?customNamespaceId=", &[NEW_NAMESPACE], to::namespace_added),
        route("PUT admin/core/namespace", "PUT console/namespaces", &[NAMESPACE], to::same),
        route("DELETE admin/core/namespace", "DELETE console/namespaces", &["namespaceId"], to::same),
        route("GET admin/core/namespace/list", "GET console/namespaces", &[], to::namespaces),
        route("GET admin/core/namespace/check", "GET console/namespaces?checkNamespaceIdExist=true", &["namespaceId>customNamespaceId"], to::count),
        route("GET admin/core/cluster/node/list", "GET core/cluster/nodes", &["address>keyword state"], to::data),
        route("GET admin/core/cluster/node/self", "GET core/cluster/self", &[], to::data),
        route("GET admin/core/state", "GET console/server/state", &[], to::same),
        route("GET admin/core/state/liveness", "GET console/health/liveness", &[], to::ok),
        route("GET admin/core/state/readiness", "GET console/health/readiness", &[], to::ok),

        bare("POST auth/user/login", "POST auth/login", &[]),
        route("POST auth/user/admin", "POST auth/users/admin", &[], to::user),
        route("POST auth/user", "POST auth/users", &[], to::message),
        route("PUT auth/user", "PUT auth/users", &["newPassword"], to::message),
        route("DELETE auth/user", "DELETE auth/users", &[], to::message),
        route("GET auth/user/list", "GET auth/users?pageNo=1&pageSize=100", &[PAGE, "search"], to::same),
        route("GET auth/user/search", "GET auth/users/search", &[], to::same),
        route("POST auth/role", "POST auth/roles", &["role"], to::message),
        route("DELETE auth/role", "DELETE auth/roles", &["role"], to::message),
        route("GET auth/role/list", "GET auth/roles?pageNo=1&pageSize=100", &[PAGE, "search role"], to::same),
        route("GET auth/role/search", "GET auth/roles/search", &["role"], to::same),
        route("GET auth/permission", "GET auth/permissions", &[PERMISSION], to::data),
        route("POST auth/permission", "POST auth/permissions", &[PERMISSION], to::message),
        route("DELETE auth/permission", "DELETE auth/permissions", &[PERMISSION], to::message),
        route("GET auth/permission/list", "GET auth/permissions?pageNo=1&pageSize=100", &[PAGE, "search role"], to::same),
    ]
}
