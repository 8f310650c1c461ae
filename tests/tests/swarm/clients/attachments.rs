//! Tests API requests about a standalone container. The requests follow each other faster than the docker CLI
//! could send them. Each request must see what the previous request did to the container's overlay networks.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use skep_tests::suite::{Test, slow};
use skep_tests::{http, swarm};

use crate::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[slow("quick_requests_see_the_attachments_of_earlier_ones", quick)];

fn quick(fixture: &Fixture) -> Result<()> {
    for node in &fixture.cluster.nodes {
        let call = |method: &str, path: &str, body: Value| {
            let response = http::request(node, method, path, Some(&body).filter(|body| !body.is_null()))?;
            let text = String::from_utf8_lossy(&response.body);
            ensure!(response.status < 300, "{}: {method} {path}: {text}", node.name());
            Ok(response)
        };
        let create = || {
            let body = json!({"Image": "skep-test", "HostConfig": {"NetworkMode": "hasty"}});
            call("POST", "/containers/create?name=hasty", body)
        };
        let connect = |endpoint: Value| {
            let body = json!({"Container": "hasty", "EndpointConfig": endpoint});
            call("POST", "/networks/hasty/connect", body)
        };
        let remove = || call("DELETE", "/containers/hasty?force=1", Value::Null);
        let network = json!({"Name": "hasty", "Driver": "overlay", "Attachable": true, "IPAM": {"Config": [{"Subnet": "10.68.0.0/24"}]}});
        call("POST", "/networks/create", network)?;

        let fixed = json!({"Aliases": ["early"], "IPAMConfig": {"IPv4Address": "10.68.0.9"}});
        for endpoint in [json!({"Aliases": ["early"]}), fixed] {
            create()?;
            connect(endpoint)?;
            call("POST", "/containers/hasty/start", Value::Null)?;
            let shown = call("GET", "/containers/hasty/json", Value::Null)?.json()?;
            let endpoint = &shown["NetworkSettings"]["Networks"]["hasty"];
            ensure!(endpoint["Aliases"][0] == "early", "{endpoint}");
            ensure!(
                shown["HostConfig"]["NetworkMode"] == "hasty",
                "{}",
                shown["HostConfig"]["NetworkMode"]
            );
            let found = swarm::resolve(node, "hasty", "early")?;
            let address = found.first().map(ToString::to_string);
            ensure!(
                found.len() == 1 && endpoint["IPAddress"] == json!(address),
                "{found:?}: {endpoint}"
            );

            call(
                "POST",
                "/networks/hasty/disconnect",
                json!({"Container": "hasty"}),
            )?;
            connect(json!({}))?;
            remove()?;
        }

        create()?;
        remove()?;
        call("DELETE", "/networks/hasty", Value::Null)?;
    }
    Ok(())
}
