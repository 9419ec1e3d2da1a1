//! The code that the programs `steps` and `naming` share.

use std::time::{Duration, Instant};

use nacos_rust_client::client::{AuthInfo, ClientBuilder};

/// Servers from the command line, with the user from the environment if clients have to log in.
pub fn client(servers: &str) -> ClientBuilder {
    let variable = |name| std::env::var(name).ok();
    let user = variable("NACOS_USERNAME").zip(variable("NACOS_PASSWORD"));
    ClientBuilder::new()
        .set_endpoint_addrs(servers)
        .set_auth_info(user.map(|(name, password)| AuthInfo::new(&name, &password)))
        .set_use_grpc(false)
}

/// Repeats an attempt until it succeeds.
pub async fn until(what: &str, mut attempt: impl AsyncFnMut() -> bool) {
    let begin = Instant::now();
    while !attempt().await {
        assert!(
            begin.elapsed() < Duration::from_secs(60),
            "not in time: {what}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
