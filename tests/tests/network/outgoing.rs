//! Tests that containers get replies on outgoing connections, even if their source port is also a published
//! port.

use anyhow::{Result, ensure};
use skep_tests::client::replies;
use skep_tests::until;

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

const PUBLISHED: u16 = 8080;

pub fn published_port_does_not_capture_egress_replies(fixture: &Fixture) -> Result<()> {
    let client = &fixture.cluster.client;
    let _server = client.start(&["serve", "--port", "8099"])?;
    let url = format!("http://{}:8099/", client.address());
    until("the server listens", DEFAULT_TIMEOUT, || {
        let own = replies(&fixture.node().testbox(&["get", &url])?)?;
        Ok(own.iter().any(|reply| reply.ok).then_some(()))
    })?;
    fixture.request("create-local app")?;
    fixture.request_both(&format!("published web {PUBLISHED} 80"))?;
    // No rule knows this bridge by its name.
    let name = "com.docker.network.bridge.name=own0";
    fixture
        .node()
        .docker_ok(&["network", "create", "-o", name, "own"])?;
    let range = format!("net.ipv4.ip_local_port_range={PUBLISHED} {PUBLISHED}");
    for (number, attachment) in [
        (1, &["--network", "bridge"][..]),
        (2, &["--network", "bridge"]),
        (1, &["--network", "app", "--ip", "10.0.1.10"]),
        (1, &["--network", "own"]),
    ] {
        let node = fixture.cluster.node(number);
        let run = ["run", "--rm", "--sysctl", &range];
        let get = ["skep-test", "skep-testbox", "get", &url, "--timeout-ms", "8000"];
        let responses = replies(&node.docker(&[&run[..], attachment, &get].concat())?)?;
        ensure!(responses.len() == 1, "{attachment:?}: {responses:?}");
        let seen = responses[0].server_info()?;
        ensure!(
            seen.client == node.address().to_string() && seen.client_port != PUBLISHED,
            "{attachment:?}: {seen:?}"
        );
    }
    fixture.node().docker_ok(&["network", "rm", "own"])?;
    fixture.request_both("remove published/web")
}
