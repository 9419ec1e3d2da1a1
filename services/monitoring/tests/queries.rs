//! The dashboard and the alert rules: each metric that they query exists.

use std::fs;
use std::path::Path;

use monitoring::{Metrics as Collector, Registry, ServerMetrics};
use prometheus_client::encoding::prometheus_text;
use promql_parser::parser::{self, Expr, VectorSelector};
use promql_parser::util::{ExprVisitor, walk_expr};

/// The metrics with their types.
type Metrics = Vec<(String, String)>;

/// The metrics that a process without groups exposes: there are no values, but names and types.
fn metrics() -> Metrics {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Collector::new(Vec::new)));
    registry.register_collector(Box::new(ServerMetrics::new(Vec::new)));
    let mut text = String::new();
    prometheus_text::encode(&mut text, &registry).expect("a string takes everything");
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let types = types.map(|line| line.split_once(' ').expect("a name and a type"));
    let metrics: Metrics = types
        .map(|(name, kind)| (name.to_owned(), kind.to_owned()))
        .collect();
    assert!(metrics.len() > 30, "{metrics:?}");
    metrics
}

fn file(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Collects the metrics that a query reads.
#[derive(Default)]
struct Queried(Vec<String>);

impl ExprVisitor for Queried {
    type Error = String;

    fn pre_visit(&mut self, expr: &Expr) -> Result<bool, String> {
        let selector: Option<&VectorSelector> = match expr {
            Expr::VectorSelector(selector) => Some(selector),
            Expr::MatrixSelector(matrix) => Some(&matrix.vs),
            _ => None,
        };
        if let Some(selector) = selector {
            let name = selector.name.clone();
            self.0.push(name.ok_or("a selector without a metric")?);
        }
        Ok(true)
    }
}

/// Checks that each metric in the query exists, and is used as what it is.
fn check_query(query: &str, metrics: &Metrics) {
    let query = query
        .replace("$__rate_interval", "5m")
        .replace("$group", "0");
    let parsed = parser::parse(&query).unwrap_or_else(|error| panic!("{query}: {error}"));
    let mut queried = Queried::default();
    walk_expr(&mut queried, &parsed).unwrap_or_else(|error| panic!("{query}: {error}"));
    assert!(!queried.0.is_empty(), "{query}");
    for series in queried.0 {
        // A histogram has no series with its own name. Prometheus has `up` for each server that it scrapes.
        let exists = series == "up"
            || metrics.iter().any(|(name, kind)| match kind.as_str() {
                "histogram" => ["_bucket", "_sum", "_count"]
                    .iter()
                    .any(|suffix| series == format!("{name}{suffix}")),
                _ => series == *name,
            });
        assert!(exists, "{query}: there is no {series}");
    }
}

#[test]
fn the_dashboard_queries_metrics_that_exist() {
    let text = file("grafana.json");
    let dashboard: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    let (metrics, mut queries) = (metrics(), 0);
    for panel in dashboard["panels"].as_array().expect("panels") {
        let title = panel["title"].as_str().expect("each panel has a title");
        if panel["type"] == "row" {
            continue;
        }
        assert!(panel["description"].is_string(), "{title}: no description");
        for target in panel["targets"].as_array().expect("a panel has queries") {
            check_query(target["expr"].as_str().expect("a query"), &metrics);
            queries += 1;
        }
    }
    assert!(queries > 10, "only {queries} queries");
}

#[test]
fn the_alert_rules_query_metrics_that_exist() {
    let text = file("alerts.yml");
    let rules: serde_json::Value = serde_yaml_ng::from_str(&text).expect("YAML");
    let (metrics, mut alerts) = (metrics(), 0);
    for group in rules["groups"].as_array().expect("groups") {
        for rule in group["rules"].as_array().expect("rules") {
            let name = rule["alert"].as_str().expect("each rule is an alert");
            check_query(rule["expr"].as_str().expect("a query"), &metrics);
            for text in ["summary", "description"] {
                assert!(rule["annotations"][text].is_string(), "{name}: no {text}");
            }
            assert!(rule["labels"]["severity"].is_string(), "{name}");
            alerts += 1;
        }
    }
    assert!(alerts > 8, "only {alerts} alerts");
}

#[test]
fn no_alert_mixes_the_series_of_two_clusters() {
    let text = file("alerts.yml");
    let groupings = text.split(" by (").skip(1);
    let groupings: Vec<&str> = groupings
        .filter_map(|rest| rest.split(')').next())
        .collect();
    assert!(groupings.len() > 5, "{groupings:?}");
    for labels in groupings {
        let starts = ["job, cluster_id,", "job, instance,"];
        assert!(
            starts.iter().any(|start| labels.starts_with(start)),
            "by ({labels})"
        );
    }
}
