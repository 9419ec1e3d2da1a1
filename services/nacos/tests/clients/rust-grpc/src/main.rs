//! Tests the servers with the crate `nacos-sdk`: `nacos-sdk-steps SERVERS NAME`. `failover.py`
//! explains the steps.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nacos_sdk::api::config::{ConfigChangeListener, ConfigResponse, ConfigServiceBuilder};
use nacos_sdk::api::error::Error;
use nacos_sdk::api::naming::{
    NamingChangeEvent, NamingEventListener, NamingServiceBuilder, ServiceInstance,
};
use nacos_sdk::api::props::ClientProps;

const GROUP: &str = "DEFAULT_GROUP";

/// The contents and ports that the client was told of.
#[derive(Default)]
struct Seen(Mutex<Vec<String>>);

impl Seen {
    async fn until(&self, wanted: &str) {
        while !self.0.lock().unwrap().iter().any(|it| it == wanted) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

impl ConfigChangeListener for Seen {
    fn notify(&self, config: ConfigResponse) {
        self.0.lock().unwrap().push(config.content().clone());
    }
}

impl NamingEventListener for Seen {
    fn event(&self, event: Arc<NamingChangeEvent>) {
        let ports = event.instances.iter().flatten();
        (self.0.lock().unwrap()).extend(ports.map(|it| format!("port {}", it.port)));
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let [servers, name] = [1, 2].map(|at| std::env::args().nth(at).expect("two arguments"));
    let props = ClientProps::new().server_addr(servers);
    let (configs, naming) = match ["NACOS_USERNAME", "NACOS_PASSWORD"].map(std::env::var) {
        [Ok(user), Ok(password)] => {
            let props = props.auth_username(user).auth_password(password);
            (
                ConfigServiceBuilder::new(props.clone()).enable_auth_plugin_http(),
                NamingServiceBuilder::new(props).enable_auth_plugin_http(),
            )
        }
        _ => (
            ConfigServiceBuilder::new(props.clone()),
            NamingServiceBuilder::new(props),
        ),
    };
    let (configs, naming) = (configs.build().await?, naming.build().await?);
    let (data_id, seen) = (format!("{name}.properties"), Arc::new(Seen::default()));

    let missing = configs.get_config("missing".into(), GROUP.into()).await;
    assert_matches!(missing, Err(Error::ConfigNotFound(_)));
    let first = configs.get_config(data_id.clone(), GROUP.into()).await?;
    assert_eq!(first.content(), "step=0");
    configs
        .add_listener(data_id.clone(), GROUP.into(), seen.clone())
        .await?;
    let after_first = |content: &str| {
        configs.publish_config_cas(
            data_id.clone(),
            GROUP.into(),
            content.into(),
            None,
            first.md5().clone(),
        )
    };
    assert!(after_first("step=1").await?);
    assert!(!after_first("lost").await.unwrap_or(false));
    seen.until("step=1").await;
    let instance = ServiceInstance {
        ip: "127.0.0.1".into(),
        port: 1,
        ..Default::default()
    };
    naming
        .register_instance(name.clone(), None, instance)
        .await?;
    assert!(
        naming
            .get_service_list(1, 100, None)
            .await?
            .0
            .contains(&name)
    );
    naming
        .subscribe(format!("{name}-peer"), None, Vec::new(), seen.clone())
        .await?;
    println!("kill");
    seen.until("step=2").await;
    seen.until("port 2").await;
    assert!(
        configs
            .publish_config(data_id, GROUP.into(), "step=3".into(), None)
            .await?
    );
    println!("published with CAS, listened, registered, subscribed");
    std::process::exit(0)
}
