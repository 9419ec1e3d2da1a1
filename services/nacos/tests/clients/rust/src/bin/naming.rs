//! Runs the naming half of the crate `nacos_rust_client` against three servers:
//! `naming HOST:PORT …`, the leader first. `run` explains the steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nacos_client_steps::{client, until};
use nacos_rust_client::client::naming_client::{
    Instance, InstanceDefaultListener, ServiceInstanceKey,
};

const SERVICE: &str = "rust";
const GROUP: &str = "DEFAULT_GROUP";

#[tokio::main]
async fn main() {
    let servers: Vec<String> = std::env::args().skip(1).collect();
    let one = client(&servers.join(",")).build_naming_client();
    let other = client(&servers[2]).build_naming_client();
    let told = Arc::new(AtomicUsize::new(0));
    let count = told.clone();
    let listener = InstanceDefaultListener::new(
        ServiceInstanceKey::new(SERVICE, GROUP),
        Some(Arc::new(move |instances, _, _| {
            count.store(instances.len(), Ordering::SeqCst);
        })),
    );
    let subscribed = other.subscribe(Box::new(listener)).await;
    subscribed.expect("it is subscribed");
    let until_told = async |expected| {
        let is_told = async || told.load(Ordering::SeqCst) == expected;
        until(&format!("told of {expected}"), is_told).await;
    };

    // The client tells nobody whether a server has acknowledged an instance: one that is unknown is
    // registered by its next beat, and one whose end no server has heard of expires without beats.
    let instance = |port| Instance::new_simple("127.0.0.1", port, SERVICE, GROUP);
    one.register(instance(1));
    until_told(1).await;
    println!("kill");
    (2..22).for_each(|port| one.register(instance(port)));
    until_told(21).await;
    (2..22).for_each(|port| one.unregister(instance(port)));
    until_told(1).await;
    println!("told of 21 instances, and of their end");
    std::process::exit(0); // The client sends beats for ever.
}
