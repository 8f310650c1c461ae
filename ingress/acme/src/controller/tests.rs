//! Tests the state that the controller keeps between passes, with a manager in this process.

use std::net::TcpListener;

use skep_manager::{InitParams, init};
use skep_model::{Availability, ClusterSpec, NodeDescription, feature_level};

use super::*;

/// Runs `test` with the controller of an empty swarm.
async fn with_controller(test: impl AsyncFnOnce(Controller)) {
    let dir = std::env::temp_dir().join(format!("skep-acme-{:016x}", rand::random::<u64>()));
    std::fs::create_dir(&dir).unwrap();
    let listen = TcpListener::bind("127.0.52.1:0").unwrap().local_addr().unwrap();
    let params = InitParams {
        spec: ClusterSpec::default(),
        default_address_pools: Vec::new(),
        subnet_size: 0,
        data_path_port: 0,
        address: listen.ip().to_string(),
        data_path_address: String::new(),
        description: NodeDescription::default(),
        availability: Availability::Active,
        newest_level: feature_level::LATEST,
        clock: Clock::default(),
    };
    let (running, _) = init(&dir, listen, &listen.to_string(), params).await.unwrap();
    test(Controller::new(
        Arc::new(running.manager.clone()),
        Clock::default(),
    ))
    .await;
    running.stop().await;
    std::fs::remove_dir_all(&dir).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn renewal_query_backs_off_without_an_account() {
    with_controller(async |mut controller: Controller| {
        let context = PassContext {
            state: controller.manager.state().borrow().clone(),
            inventory: Inventory::default(),
            server: Some(Server {
                url: "https://127.0.0.1:1/directory".to_string(),
                email: String::new(),
                roots: None,
            }),
            applied_index: None,
            now: 0,
        };
        let query = Step::QueryRenewal {
            secret: &"secret".into(),
            certificate: "key.serial",
        };
        let start = Instant::now();
        assert!(controller.execute(&context, query).await.is_err());
        assert!(controller.backoff_until >= start + SERVER_BACKOFF);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_certificates_and_orders_are_forgotten() {
    with_controller(async |mut controller: Controller| {
        let renewal = Renewal {
            window: None,
            refresh_at: 0,
        };
        controller.renewals.insert("certificate".into(), renewal);
        controller.next_poll.insert("order".into(), Instant::now());
        controller.propagated.insert("order".into());
        controller.reconcile().await;
        assert!(controller.renewals.is_empty());
        assert!(controller.next_poll.is_empty());
        assert!(controller.propagated.is_empty());
    })
    .await;
}
