//! Reads `spec.replicas` of one StatefulSet from the API server of Kubernetes, with the service
//! account of the pod.
//!
//! The request has no `resourceVersion`, so the answer is never an old one from a cache.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use ureq::Agent;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

/// Where Kubernetes mounts the token and the authority of the API server. It replaces both from
/// time to time.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(5);
/// Requests at the start of a pod, if none is answered in time. Together they take less than a
/// pod's liveness probe allows.
const START_ATTEMPTS: u32 = 4;
const MAX_ANSWER_BYTES: u64 = 64 << 10;

/// Why the number of replicas is unknown.
#[derive(Debug, PartialEq, Eq)]
enum Failure {
    TimedOut(String),
    Other(String),
}

impl From<Failure> for String {
    fn from(failure: Failure) -> Self {
        let (Failure::TimedOut(why) | Failure::Other(why)) = failure;
        why
    }
}

pub(super) struct Api {
    url: String,
    /// Keeps its connection until a request fails.
    agent: Option<Agent>,
}

impl Api {
    pub(super) fn of_pod(namespace: &str, set: &str) -> Result<Self, String> {
        let variable = |name| {
            std::env::var(name)
                .map_err(|_| format!("{name} is not set. Outside of Kubernetes, add --replicas"))
        };
        let mut host = variable("KUBERNETES_SERVICE_HOST")?;
        if host.contains(':') {
            host = format!("[{host}]");
        }
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        Ok(Self {
            url: format!(
                "https://{host}:{port}/apis/apps/v1/namespaces/{namespace}/statefulsets/{set}/scale"
            ),
            agent: None,
        })
    }

    /// Blocks for up to [`TIMEOUT`].
    pub(super) fn replicas(&mut self) -> Result<u32, String> {
        Ok(self.ask()?)
    }

    /// Asks again after a timeout: a start has no later chance, and its first request is slow on a
    /// busy machine, because TLS then seeds its random generator.
    pub(super) fn replicas_at_start(&mut self) -> Result<u32, String> {
        Ok(repeat_after_timeout(|| self.ask())?)
    }

    fn ask(&mut self) -> Result<u32, Failure> {
        let agent = self.agent.take().map_or_else(new_agent, Ok);
        let agent = agent.map_err(Failure::Other)?;
        let token = read("token").map_err(Failure::Other)?;
        let failed = |error: ureq::Error| match error {
            ureq::Error::Timeout(_) => Failure::TimedOut(format!("{}: {error}", self.url)),
            _ => Failure::Other(format!("{}: {error}", self.url)),
        };
        let request = agent.get(&self.url).header("Accept", "application/json");
        let request = request.header("Authorization", format!("Bearer {}", token.trim()));
        let mut answer = request.call().map_err(failed)?;
        let body = answer.body_mut().with_config().limit(MAX_ANSWER_BYTES);
        let body = body.read_to_vec().map_err(failed)?;
        let replicas = replicas_in(answer.status().as_u16(), &body);
        let replicas = replicas.map_err(|why| Failure::Other(format!("{}: {why}", self.url)))?;
        self.agent = Some(agent);
        Ok(replicas)
    }
}

fn repeat_after_timeout(mut ask: impl FnMut() -> Result<u32, Failure>) -> Result<u32, Failure> {
    for _ in 1..START_ATTEMPTS {
        match ask() {
            Err(Failure::TimedOut(_)) => {}
            answer => return answer,
        }
    }
    ask()
}

fn read(name: &str) -> Result<String, String> {
    let path = format!("{ACCOUNT}/{name}");
    fs::read_to_string(&path)
        .map_err(|error| format!("{path}: {error}. The pod needs the token of its service account"))
}

fn new_agent() -> Result<Agent, String> {
    let pem = read("ca.crt")?;
    let authorities = parse_pem(pem.as_bytes()).filter_map(|item| match item {
        Ok(PemItem::Certificate(certificate)) => Some(certificate),
        _ => None,
    });
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(provider)
        .root_certs(RootCerts::from(authorities));
    // The token goes to the API server and nowhere else.
    let config = Agent::config_builder().proxy(None).max_redirects(0);
    let config = config.tls_config(tls.build()).http_status_as_error(false);
    Ok(config.timeout_global(Some(TIMEOUT)).build().into())
}

fn replicas_in(status: u16, body: &[u8]) -> Result<u32, String> {
    let object: Value = serde_json::from_slice(body).unwrap_or_default();
    if status != 200 {
        let message = object["message"].as_str().unwrap_or("no reason given");
        return Err(format!("status {status}: {message}"));
    }
    let replicas = match &object["spec"]["replicas"] {
        _ if object["kind"] != "Scale" => None,
        Value::Null => Some(0), // Kubernetes leaves a zero out.
        number => number.as_u64().and_then(|number| number.try_into().ok()),
    };
    replicas.ok_or_else(|| "the answer is no Scale with a number of replicas".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_asks_again_only_after_a_timeout() {
        let late = || Err(Failure::TimedOut("late".into()));
        let refused = || Err(Failure::Other("refused".into()));
        let result = |answers: Vec<_>| {
            let mut answers = answers.into_iter();
            repeat_after_timeout(|| answers.next().expect("no further request"))
        };
        assert_eq!(result(vec![late(), late(), Ok(3)]), Ok(3));
        assert_eq!(result(vec![late(), refused()]), refused());
        assert_eq!(result(vec![late(), late(), late(), late()]), late());
    }

    #[test]
    fn only_a_scale_gives_a_number() {
        let of = |status, body: &str| replicas_in(status, body.as_bytes());
        assert_eq!(of(200, r#"{"kind":"Scale","spec":{"replicas":5}}"#), Ok(5));
        assert_eq!(of(200, r#"{"kind":"Scale","spec":{}}"#), Ok(0));
        let negative = r#"{"kind":"Scale","spec":{"replicas":-1}}"#;
        for body in ["", "<html>", "{}", "[]", negative] {
            assert!(of(200, body).is_err(), "{body}");
        }
        let refused = of(403, r#"{"kind":"Status","message":"forbidden"}"#);
        assert_eq!(refused, Err("status 403: forbidden".into()));
    }
}
