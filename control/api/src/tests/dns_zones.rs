//! Tests `/skep/dns/zones`.

use skep_model::{Change, UpdateCluster};
use skep_orchestrator::network::dns_zones::{LABEL, zones};

use super::*;

#[tokio::test]
async fn adding_a_zone_keeps_a_concurrently_added_zone() {
    let server = manager().await;
    let mut spec = server.swarm.state().cluster.as_ref().unwrap().spec.clone();
    spec.labels.insert(LABEL.to_string(), "a.example".to_string());
    *server.daemon.change_during_dns_status.lock() = Some(Change::UpdateCluster(UpdateCluster {
        spec: Some(spec),
        ..UpdateCluster::default()
    }));
    let body = json!({"name": "b.example"});
    let (status, response) = server.call("POST", "/skep/dns/zones", Some(body)).await;
    assert_eq!(status, 200, "{response}");
    assert_eq!(
        Vec::from_iter(zones(&server.swarm.state())),
        ["a.example", "b.example"]
    );
}
