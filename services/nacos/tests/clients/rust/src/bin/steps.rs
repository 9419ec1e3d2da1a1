//! Runs the crate `nacos_rust_client` against three servers: `steps HOST:PORT …`, the leader first.
//! `run` explains the steps.

use std::sync::Arc;

use nacos_client_steps::{client, until};
use nacos_rust_client::client::config_client::{ConfigClient, ConfigDefaultListener, ConfigKey};

fn key(data_id: &str) -> ConfigKey {
    ConfigKey::new(data_id, "rust", "")
}

/// Until it is acknowledged: a server that dies may leave the outcome open.
async fn publish(client: &ConfigClient, data_id: &str, content: &str) {
    let key = key(data_id);
    until(data_id, async || {
        match client.set_config(&key, content).await {
            Ok(()) => true,
            Err(error) => {
                println!("publish {data_id}: {error}");
                false
            }
        }
    })
    .await;
}

#[tokio::main]
async fn main() {
    let servers: Vec<String> = std::env::args().skip(1).collect();
    let one = client(&servers.join(",")).build_config_client();
    let other = client(&servers[2]).build_config_client();
    let has = async |data_id: &str, content: &str| {
        let key = key(data_id);
        until(data_id, async || {
            let read = other.get_config(&key).await;
            read.is_ok_and(|read| read == content)
        })
        .await;
    };

    publish(&one, "a", "before é").await;
    has("a", "before é").await;
    let listener = ConfigDefaultListener::new(key("a"), Arc::new(|text| Some(text.to_owned())));
    let subscribed = other.subscribe(Box::new(listener.clone())).await;
    subscribed.expect("it is subscribed");
    println!("kill");
    publish(&one, "a", "after").await;
    let is_told = async || listener.get_value().is_some_and(|text| *text == "after");
    until("the listener is told", is_told).await;

    for number in 0..50 {
        publish(&one, &format!("n{number}"), &number.to_string()).await;
    }
    for number in 0..50 {
        has(&format!("n{number}"), &number.to_string()).await;
    }
    for data_id in (0..50)
        .map(|number| format!("n{number}"))
        .chain(["a".into()])
    {
        let key = key(&data_id);
        until(&data_id, async || one.del_config(&key).await.is_ok()).await;
    }
    until("it is gone", async || {
        other.get_config(&key("a")).await.is_err()
    })
    .await;
    println!("told of the change, and all 50 are there");
    std::process::exit(0); // The client listens for ever.
}
