//! Breaks what users need, without telling Skep why. The status on another manager must name the object.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::health::{Repair, check_fault_among_others, wait_for_fault};
use skep_tests::network::OUTSIDE_ADDRESS;
use skep_tests::suite::{Test, slow};
use skep_tests::{Node, swarm, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    slow("a_failing_route_is_reported", a_failing_route_is_reported),
    slow(
        "a_route_with_the_wrong_protocol_is_reported",
        a_route_with_the_wrong_protocol_is_reported,
    ),
    slow(
        "an_unreachable_auth_service_is_reported",
        an_unreachable_auth_service_is_reported,
    ),
    slow(
        "a_second_host_with_a_floating_ip_is_reported",
        a_second_host_with_a_floating_ip_is_reported,
    ),
    slow("a_frozen_gateway_recovers", a_frozen_gateway_recovers),
    slow(
        "closed_published_ports_are_reported",
        closed_published_ports_are_reported,
    ),
    slow(
        "flushed_docker_rules_are_reported",
        flushed_docker_rules_are_reported,
    ),
];

fn findings(node: &Node) -> Result<String> {
    let status: Value = serde_json::from_str(&node.skep_output(&["status", "--format", "json"])?.ok()?)?;
    Ok(status["findings"].to_string())
}

fn a_failing_route_is_reported(fixture: &Fixture) -> Result<()> {
    let checked = check_routes(fixture);
    checked.and(fixture.remove(&["mistyped", "detached", "idle"]))
}

fn check_routes(fixture: &Fixture) -> Result<()> {
    let rule = |name: &str| format!("skep.http.routers.{name}.rule=Host(`{name}.example.com`)");
    let update = ["service", "update", "--quiet", "--detach"];
    fixture.create("idle", 0, &[&rule("idle"), "skep.http.port=80"], &[])?;
    fixture.create("mistyped", 1, &[&rule("mistyped"), "skep.http.port=81"], &[])?;
    let labels = ["--label", &rule("detached"), "--label", "skep.http.port=80"];
    let create = ["service", "create", "--quiet", "--detach", "--name", "detached"];
    fixture.docker(&[&create[..], &labels, &["skep-test"]].concat())?;
    for (name, status) in [("idle", 503), ("detached", 503), ("mistyped", 502)] {
        fixture.wait_for(&format!("http://{name}.example.com/"), status)?;
    }

    let connect = || {
        fixture
            .docker(&[&update[..], &["--network-add", "public", "detached"]].concat())
            .map(drop)
    };
    let text = "service detached is on no overlay network";
    check_fault_among_others(fixture.node(2), text, Repair::AdviceThen(&connect))?;

    // No client has sent a request since the first ones.
    let text = "requests to service mistyped fail";
    wait_for_fault(fixture.node(3), text)?;
    let found = findings(fixture.node(3))?;
    ensure!(found.contains("on port 81") && !found.contains("idle"), "{found}");
    let correct = || {
        fixture
            .docker(&[&update[..], &["--label-add", "skep.http.port=80", "mistyped"]].concat())
            .map(drop)
    };
    check_fault_among_others(fixture.node(2), text, Repair::AdviceThen(&correct))
}

/// The tasks accept connections, but speak only HTTP/1.1.
fn a_route_with_the_wrong_protocol_is_reported(fixture: &Fixture) -> Result<()> {
    const SCHEMES: [&str; 2] = ["https", "h2c"];
    let check = || {
        for name in SCHEMES {
            let rule = format!("skep.http.routers.{name}.rule=Host(`{name}.example.com`)");
            let server = format!("skep.http.services.{name}.loadbalancer.server");
            let labels = [
                &rule,
                &format!("{server}.port=80"),
                &format!("{server}.scheme={name}"),
            ];
            fixture.create(name, 1, &labels.map(String::as_str), &[])?;
            fixture.wait_for(&format!("http://{name}.example.com/"), 502)?;
        }
        for name in SCHEMES {
            let label = format!("skep.http.services.{name}.loadbalancer.server.scheme=http");
            let update = [
                "service",
                "update",
                "--quiet",
                "--detach",
                "--label-add",
                &label,
                name,
            ];
            let correct = || fixture.docker(&update).map(drop);
            let text = format!("requests to service {name} fail");
            check_fault_among_others(fixture.node(2), &text, Repair::AdviceThen(&correct))?;
        }
        Ok(())
    };
    let checked: Result<()> = check();
    checked.and(fixture.remove(&SCHEMES))
}

fn an_unreachable_auth_service_is_reported(fixture: &Fixture) -> Result<()> {
    let address = |port: u16| format!("skep.http.middlewares.gate.forwardauth.address=http://gate:{port}/");
    let check = || {
        let labels = [
            "skep.http.routers.guarded.rule=Host(`guarded.example.com`)",
            "skep.http.routers.guarded.middlewares=gate",
            "skep.http.port=80",
            &address(81),
        ];
        fixture.create("gate", 1, &[], &[])?;
        fixture.create("guarded", 1, &labels, &[])?;
        fixture.wait_for("http://guarded.example.com/", 500)?;
        let label = address(80);
        let update = [
            "service",
            "update",
            "--quiet",
            "--detach",
            "--label-add",
            &label,
            "guarded",
        ];
        let correct = || fixture.docker(&update).map(drop);
        let text = "requests to service gate fail";
        check_fault_among_others(fixture.node(2), text, Repair::AdviceThen(&correct))
    };
    let checked: Result<()> = check();
    checked.and(fixture.remove(&["guarded", "gate"]))
}

/// The client takes an address of each family.
fn a_second_host_with_a_floating_ip_is_reported(fixture: &Fixture) -> Result<()> {
    const ADDRESSES: [&str; 2] = ["192.168.50.120/24", "2001:db8:50::120/64"];
    let ip = |address: &'static str| address.split('/').next().unwrap_or_default();
    let on_client = |line: String| fixture.cluster.client.exec(&["sh", "-ec", &line])?.ok().map(drop);
    for address in ADDRESSES {
        fixture.node(1).skep(&["floating-ip", "add", address])?;
    }
    let check = || {
        on_client(format!(
            "ip address add {} dev eth0; ip address add {} dev eth0 nodad",
            ADDRESSES[0], ADDRESSES[1]
        ))?;
        for address in ADDRESSES {
            let text = format!("another host answers for floating IP {}, so clients", ip(address));
            for node in &fixture.cluster.nodes {
                wait_for_fault(node, &text)?;
            }
        }
        // Like a router with proxy ARP, the client now also answers for an address that no host has.
        let proxy = || on_client("ip address add 198.51.100.0/32 dev eth0".to_string());
        check_fault_among_others(
            fixture.node(2),
            "MAC address is 52:54:00:00:32:fa",
            Repair::AdviceThen(&proxy),
        )
    };
    let checked = check();
    on_client("ip address flush to 198.51.100.0/32".to_string())?;
    for address in ADDRESSES {
        on_client(format!("ip address flush to {}", ip(address)))?;
        fixture.node(1).skep(&["floating-ip", "rm", ip(address)])?;
    }
    checked
}

/// Stops both processes of one gateway.
fn a_frozen_gateway_recovers(fixture: &Fixture) -> Result<()> {
    let gateways = swarm::containers(&fixture.cluster, "skep-gateway")?;
    let gateway = gateways.first().context("no gateway")?;
    let node = fixture.node(gateway.node);
    let stop = format!(
        "pid={}; kill -STOP $pid $(cat /proc/$pid/task/*/children)",
        node.engine(&["inspect", "--format", "{{.State.Pid}}", &gateway.id])?
            .ok()?
            .trim()
    );
    let wait_for_response = || {
        until("a response of that gateway", DEFAULT_TIMEOUT, || {
            let reply = fixture.request_as_gateway(gateway, "127.0.0.1:8080")?;
            ensure!(reply.status == 404, "{}", reply.error);
            Ok(Some(()))
        })
    };
    wait_for_response()?;
    node.exec(&["sh", "-ec", &stop])?.ok()?;
    wait_for_response()?;
    let log = node.engine(&["logs", &gateway.id])?.stderr;
    ensure!(log.contains("the worker is frozen"), "{log}");
    let after = swarm::containers(&fixture.cluster, "skep-gateway")?;
    ensure!(after == gateways, "{gateways:?} became {after:?}");
    Ok(())
}

/// The finding ends with the first open port, although outbound traffic stays closed.
fn closed_published_ports_are_reported(fixture: &Fixture) -> Result<()> {
    let nft = |script: &str| fixture.node(3).exec(&["nft", script])?.ok().map(drop);
    let request = || fixture.fetch(3, "http://unknown.example.com/", &[]);
    let gateways = swarm::containers(&fixture.cluster, "skep-gateway")?;
    nft(
        "add table inet mine; add chain inet mine forward { type filter hook forward priority 0; policy drop; }",
    )?;
    let check = || {
        let text = "closes all ports of the routing mesh on this node: the policy of chain forward";
        wait_for_fault(fixture.node(1), text)?;
        ensure!(request().is_err(), "the port is open");
        let nodes = fixture.docker(&["node", "ls", "--format", "{{.Status}}"])?;
        ensure!(nodes.lines().all(|status| status == "Ready"), "{nodes}");
        let open =
            || nft("add rule inet mine forward oifname docker_gwbridge ct status dnat tcp dport 80 accept");
        check_fault_among_others(fixture.node(3), text, Repair::AdviceThen(&open))?;
        request()?;
        let after = swarm::containers(&fixture.cluster, "skep-gateway")?;
        ensure!(after == gateways, "{gateways:?} became {after:?}");
        Ok(())
    };
    let checked: Result<()> = check();
    checked.and(nft("delete table inet mine"))
}

fn flushed_docker_rules_are_reported(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(3);
    let create = "service create --quiet --detach --name bridged --constraint node.hostname==node3 skep-test";
    fixture.docker(&Vec::from_iter(create.split(' ')))?;
    swarm::wait_for_replicas(fixture.node(1), "bridged", "1/1", DEFAULT_TIMEOUT)?;
    let _server = fixture.cluster.client.start(&["serve", "--port", "8402"])?;
    let request = || {
        let task = swarm::containers(&fixture.cluster, "bridged")?
            .pop()
            .context("no task")?;
        Ok::<_, anyhow::Error>(
            fixture
                .request(3, &task.id, &format!("{OUTSIDE_ADDRESS}:8402"), &[])?
                .error,
        )
    };
    let wait_for_way_out = || {
        until("a way out", DEFAULT_TIMEOUT, || {
            Ok(request()?.is_empty().then_some(()))
        })
    };
    let doctor = || Ok::<_, anyhow::Error>(node.skep_output(&["doctor"])?.to_string());
    let text = "Docker's firewall rules are gone";
    wait_for_way_out()?;
    ensure!(!doctor()?.contains(text), "{}", doctor()?);

    node.exec(&["nft", "flush", "ruleset"])?.ok()?;
    let (error, report) = (request()?, doctor()?);
    let restart = || node.restart_dockerd();
    check_fault_among_others(fixture.node(1), text, Repair::By(&restart))?;
    ensure!(!error.is_empty(), "the task had a way out");
    ensure!(report.matches(text).count() == 1, "{report}");
    wait_for_way_out()?;
    fixture.remove(&["bridged"])?;
    fixture.wait_until_settled()
}
