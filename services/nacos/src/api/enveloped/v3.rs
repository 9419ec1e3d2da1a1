//! The routes below `/nacos/v3`. `route.rs` explains their notation.

use super::route::Route;
use super::v2::{
    BATCH, INSTANCE, NAMESPACE, NEW_NAMESPACE, PAGE, PUBLICATION, SERVICE, SETTINGS, bare, route,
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
        route("GET client/cs/config", "GET cs/configs", &[CONFIG]),
        route("POST client/ns/instance?heartBeat=true", "PUT ns/instance/beat", &[SERVICE, INSTANCE]),
        route("POST client/ns/instance", "POST ns/instance", &[SERVICE, INSTANCE]),
        route("DELETE client/ns/instance", "DELETE ns/instance", &[SERVICE, INSTANCE]),
        route("GET client/ns/instance/list", "GET ns/instance/list", &[SERVICE, "clusterName>clusters healthyOnly"]),

        route("GET admin/cs/config", "GET cs/configs?show=all", &[CONFIG]),
        route("POST admin/cs/config", "POST cs/configs", &[CONFIG, PUBLICATION]),
        route("DELETE admin/cs/config", "DELETE cs/configs", &[CONFIG, "tag"]),
        route("DELETE admin/cs/config/batch", "DELETE cs/configs?delType=ids", &["ids"]),
        route("GET admin/cs/config/list?search=accurate", exact_list, &[CONFIG, SEARCH, PAGE]),
        route("GET admin/cs/config/list", list, &[CONFIG, SEARCH, PAGE]),
        route("GET admin/cs/config/listener", "GET cs/configs/listener", &[CONFIG]),
        route("GET admin/cs/config/beta", "GET cs/configs?beta=true", &[CONFIG]),
        route("DELETE admin/cs/config/beta", "DELETE cs/configs?beta=true", &[CONFIG]),
        route("POST admin/cs/config/import", "POST cs/configs?import=true", &["namespaceId>namespace policy src_user charset"]),
        route("POST admin/cs/config/clone", "POST cs/configs?clone=true", &["namespaceId>tenant policy src_user"]),
        bare("GET admin/cs/config/export", "GET cs/configs?exportV2=true", &[CONFIG, "appName ids"]),
        route("GET admin/cs/listener", "GET cs/listener", &["ip all namespaceId>tenant"]),
        route("GET admin/cs/history/configs", "GET cs/history/configs", &["namespaceId>tenant"]),
        route("GET admin/cs/history", "GET cs/history", &[CONFIG, "nid"]),
        route("GET admin/cs/history/list", "GET cs/history?search=accurate", &[CONFIG, PAGE]),
        route("GET admin/cs/history/previous", "GET cs/history/previous", &[CONFIG, "id"]),

        route("GET admin/ns/instance", "GET ns/instance", &[SERVICE, INSTANCE]),
        route("POST admin/ns/instance", "POST ns/instance", &[SERVICE, INSTANCE]),
        route("PUT admin/ns/instance", "PUT ns/instance", &[SERVICE, INSTANCE]),
        route("DELETE admin/ns/instance", "DELETE ns/instance", &[SERVICE, INSTANCE]),
        route("PUT admin/ns/instance/partial", "PATCH ns/instance", &[SERVICE, INSTANCE]),
        route("GET admin/ns/instance/list", "GET ns/catalog/instances?clusterName=DEFAULT", &[SERVICE, "clusterName healthyOnly"]),
        route("PUT admin/ns/instance/metadata/batch", "PUT ns/instance/metadata/batch", &[SERVICE, BATCH]),
        route("DELETE admin/ns/instance/metadata/batch", "DELETE ns/instance/metadata/batch", &[SERVICE, BATCH]),
        route("PUT admin/ns/health/instance", "PUT ns/health/instance", &[SERVICE, INSTANCE]),
        route("GET admin/ns/health/checkers", "GET ns/health/checkers", &[]),
        route("GET admin/ns/service", "GET ns/catalog/service", &[SERVICE]),
        route("POST admin/ns/service", "POST ns/service", &[SERVICE, SETTINGS]),
        route("PUT admin/ns/service", "PUT ns/service?protectThreshold=0", &[SERVICE, SETTINGS]),
        route("DELETE admin/ns/service", "DELETE ns/service", &[SERVICE]),
        route("GET admin/ns/service/list", "GET ns/catalog/services?pageNo=1&pageSize=100", &[SERVICES, PAGE]),
        route("GET admin/ns/service/subscribers", "GET ns/service/subscribers?pageNo=1&pageSize=100", &[SERVICE, PAGE]),
        route("GET admin/ns/service/selector/types", "GET ns/service/selector/types", &[]),
        route("PUT admin/ns/cluster", "PUT ns/cluster", &[SERVICE, CHECKS]),
        route("GET admin/ns/ops/metrics", "GET ns/operator/metrics", &["onlyStatus"]),
        route("GET admin/ns/ops/switches", "GET ns/operator/switches", &[]),
        route("PUT admin/ns/ops/switches", "PUT ns/operator/switches", &["entry value debug"]),

        route("GET admin/core/namespace", "GET console/namespaces?show=all", &["namespaceId"]),
        route("POST admin/core/namespace", "POST console/namespaces?customNamespaceId=", &[NEW_NAMESPACE]),
        route("PUT admin/core/namespace", "PUT console/namespaces", &[NAMESPACE]),
        route("DELETE admin/core/namespace", "DELETE console/namespaces", &["namespaceId"]),
        route("GET admin/core/namespace/list", "GET console/namespaces", &[]),
        route("GET admin/core/namespace/check", "GET console/namespaces?checkNamespaceIdExist=true", &["namespaceId>customNamespaceId"]),
        route("GET admin/core/cluster/node/list", "GET core/cluster/nodes", &["address>keyword state"]),
        route("GET admin/core/cluster/node/self", "GET core/cluster/self", &[]),
        route("GET admin/core/state", "GET console/server/state", &[]),
        route("GET admin/core/state/liveness", "GET console/health/liveness", &[]),
        route("GET admin/core/state/readiness", "GET console/health/readiness", &[]),

        bare("POST auth/user/login", "POST auth/login", &[]),
        route("POST auth/user/admin", "POST auth/users/admin", &[]),
        route("POST auth/user", "POST auth/users", &[]),
        route("PUT auth/user", "PUT auth/users", &["newPassword"]),
        route("DELETE auth/user", "DELETE auth/users", &[]),
        route("GET auth/user/list", "GET auth/users?pageNo=1&pageSize=100", &[PAGE, "search"]),
        route("GET auth/user/search", "GET auth/users/search", &[]),
        route("POST auth/role", "POST auth/roles", &["role"]),
        route("DELETE auth/role", "DELETE auth/roles", &["role"]),
        route("GET auth/role/list", "GET auth/roles?pageNo=1&pageSize=100", &[PAGE, "search role"]),
        route("GET auth/role/search", "GET auth/roles/search", &["role"]),
        route("GET auth/permission", "GET auth/permissions", &[PERMISSION]),
        route("POST auth/permission", "POST auth/permissions", &[PERMISSION]),
        route("DELETE auth/permission", "DELETE auth/permissions", &[PERMISSION]),
        route("GET auth/permission/list", "GET auth/permissions?pageNo=1&pageSize=100", &[PAGE, "search role"]),
    ]
}
