//! Recognises service links: the variables that Kubernetes sets for each service of a pod's
//! namespace. They begin with the name of the service, so they may look like any setting.

/// Whether a variable of the environment describes a service.
pub fn is_service_link(name: &str, value: &str) -> bool {
    let is_of_port = |protocol: &str| {
        let ends = ["ADDR", "PORT", "PROTO"].map(|part| format!("_{protocol}_{part}"));
        value.starts_with(&format!("{}://", protocol.to_ascii_lowercase()))
            || ends.iter().any(|end| name.ends_with(end))
    };
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.contains("_PORT") && ["TCP", "UDP", "SCTP"].into_iter().any(is_of_port)
}
