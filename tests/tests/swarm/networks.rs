//! Tests `docker network create` with several subnets, an MTU, reserved addresses and a full subnet. Also
//! tests replacing the ingress network, changing the networks of a running service, and services on host,
//! bridge and macvlan networks.

use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::Value;
use skep_tests::suite::{Test, gate, slow};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{Output, client, command, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    gate("several_subnets_are_one_network", several_subnets_are_one_network),
    slow("network_options_and_removal", network_options_and_removal),
    slow(
        "subnets_leave_local_networks_alone",
        subnets_leave_local_networks_alone,
    ),
    slow("the_ingress_network_is_replaced", the_ingress_network_is_replaced),
    slow(
        "networks_of_a_running_service_change",
        networks_of_a_running_service_change,
    ),
    slow(
        "services_use_node_local_networks",
        services_use_node_local_networks,
    ),
    slow(
        "a_task_is_in_the_lan_and_on_an_overlay",
        a_task_is_in_the_lan_and_on_an_overlay,
    ),
    slow(
        "only_tasks_with_a_firewall_are_tracked",
        only_tasks_with_a_firewall_are_tracked,
    ),
];

fn create(fixture: &Fixture, name: &str, options: &[&str]) -> Result<()> {
    fixture.docker(&[&["network", "create", "--driver", "overlay"], options, &[name]].concat())?;
    Ok(())
}

/// The container queries each server once.
fn reaches(fixture: &Fixture, container: &TaskContainer, servers: &[String]) -> Result<()> {
    let line = format!(
        "for server in {}; do skep-testbox get http://$server/; done",
        servers.join(" ")
    );
    let node = fixture.node(container.node);
    let output = node.docker(&["exec", &container.id, "sh", "-c", &line])?;
    let replies = client::replies(&output)?;
    ensure!(replies.len() == servers.len(), "{output}");
    for (server, reply) in servers.iter().zip(&replies) {
        let seen = reply.server_info();
        ensure!(seen.is_ok(), "{} to {server}: {seen:?}", container.short_name());
    }
    Ok(())
}

/// Waits until the container resolves `count` addresses for the service's tasks, and returns them.
fn addresses(fixture: &Fixture, from: &TaskContainer, service: &str, count: usize) -> Result<Vec<Ipv4Addr>> {
    let name = format!("tasks.{service}");
    let (found, _) = until(&format!("{count} addresses of {name}"), DEFAULT_TIMEOUT, || {
        let found = swarm::resolve(fixture.node(from.node), &from.id, &name)?;
        ensure!(found.len() == count, "{found:?}");
        Ok(Some(found))
    })?;
    Ok(found.into_iter().collect())
}

fn several_subnets_are_one_network(fixture: &Fixture) -> Result<()> {
    let subnets = ["--subnet", "10.61.0.0/24", "--subnet", "10.62.0.0/24"];
    create(fixture, "open", &[&subnets[..], &["--attachable"]].concat())?;
    let subnets = ["--subnet", "10.63.0.0/24", "--subnet", "10.64.0.0/24"];
    create(fixture, "closed", &[&subnets[..], &["--internal"]].concat())?;
    let networks = ["--network", "open", "--network", "closed"];
    let many = fixture.create("many", &[&networks[..], &["--replicas", "4"]].concat(), "4/4")?;
    for network in ["open", "closed"] {
        let name = format!("many.{network}");
        let mut servers = vec![name.clone()];
        let found = addresses(fixture, &many[0], &name, 4)?;
        let mut parts: Vec<[u8; 2]> = found.iter().map(|a| [a.octets()[0], a.octets()[1]]).collect();
        parts.dedup();
        ensure!(parts.len() == 2, "not in turn: {found:?}");
        servers.extend(found.iter().map(ToString::to_string));
        for container in &many {
            addresses(fixture, container, &name, 4)?;
            reaches(fixture, container, &servers)?;
        }
    }
    // A user's container is a neighbour, too, and reaches the world outside as before.
    let run = [
        "run",
        "--rm",
        "--network",
        "open",
        "skep-test",
        "skep-testbox",
        "get",
    ];
    for server in [
        "http://many/",
        &format!("http://{}/", fixture.cluster.client.address()),
    ] {
        let output = fixture.node(2).docker(&[&run[..], &[server]].concat())?;
        let reply = &client::replies(&output)?[0];
        ensure!(reply.ok || reply.error == "refused", "{server}: {reply:?}");
    }
    fixture.remove(&["many"])?;
    fixture.docker(&["network", "rm", "open", "closed"])?;
    Ok(())
}

fn network_options_and_removal(fixture: &Fixture) -> Result<()> {
    let reserved = "spare=10.65.0.3";
    let options = [
        "--subnet",
        "10.65.0.0/29",
        "--gateway",
        "10.65.0.6",
        "--aux-address",
        reserved,
        "--attachable",
        "--label",
        "tier=small",
        "--opt",
        "com.docker.network.driver.mtu=1400",
    ];
    create(fixture, "small", &options)?;
    let listed = fixture.docker(&["network", "ls", "--quiet", "--filter", "label=tier=small"])?;
    ensure!(listed.lines().count() == 1, "{listed}");
    // Six addresses: gateway, reserved, VIP and three tasks.
    let few = fixture.create("few", &["--network", "small", "--replicas", "4"], "3/4")?;
    until("the reason of the fourth", DEFAULT_TIMEOUT, || {
        let errors = fixture.docker(&["service", "ps", "--no-trunc", "--format", "{{.Error}}", "few"])?;
        ensure!(errors.contains("could not find an available IP"), "{errors}");
        Ok(Some(()))
    })?;
    let found = addresses(fixture, &few[0], "few", 3)?;
    ensure!(!found.contains(&Ipv4Addr::new(10, 65, 0, 3)), "{found:?}");
    let mtu = ["exec", &few[0].id, "sh", "-c", "cat /sys/class/net/eth*/mtu"];
    let mtu = fixture.node(few[0].node).docker_ok(&mtu)?;
    ensure!(mtu == "1350", "{mtu}");
    let error = fixture.refused(&["run", "--rm", "--network", "small", "busybox", "true"])?;
    ensure!(error.contains("could not find an available IP"), "{error}");
    let error = fixture.refused(&["service", "create", "--network", "small", "skep-test"])?;
    ensure!(
        error.contains("could not find an available IP while allocating VIP"),
        "{error}"
    );
    let error = fixture.refused(&["network", "rm", "small"])?;
    ensure!(error.contains("is in use by service"), "{error}");
    fixture.remove(&["few"])?;
    // A freed address is available at once, also to the replacement of the container that had it.
    let run = ["run", "--detach", "--name", "fixed", "--network", "small"];
    for _ in 0..2 {
        let options = ["--ip", "10.65.0.2", "busybox", "sleep", "1000"];
        fixture.docker(&[&run[..], &options].concat())?;
        fixture.docker(&["rm", "--force", "fixed"])?;
    }
    fixture.docker(&["network", "rm", "small"])?;
    Ok(())
}

/// A new network must not get a subnet that a node uses locally.
fn subnets_leave_local_networks_alone(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(2);
    // The node may still have a network that an earlier test has removed.
    until("a local network", DEFAULT_TIMEOUT, || {
        node.docker_ok(&["network", "create", "--subnet", "10.0.0.0/17", "lan"])
            .map(Some)
    })?;
    until("a subnet beside the local one", DEFAULT_TIMEOUT, || {
        create(fixture, "beside", &[])?;
        let format = "{{(index .IPAM.Config 0).Subnet}}";
        let subnet = fixture.docker(&["network", "inspect", "--format", format, "beside"])?;
        fixture.docker(&["network", "rm", "beside"])?;
        let third: Option<u8> = subnet.split('.').nth(2).and_then(|part| part.parse().ok());
        ensure!(third.is_some_and(|third| third >= 128), "{subnet}");
        Ok(Some(()))
    })?;
    node.docker_ok(&["network", "rm", "lan"])?;
    Ok(())
}

/// Removes the ingress network, as somebody who answers the CLI's question with yes.
pub fn remove_ingress(fixture: &Fixture, name: &str) -> Result<Output> {
    let remove = command::describe(&fixture.node(1).docker_command(&["network", "rm", name]));
    let mut shell = Command::new("sh");
    command::run(shell.args(["-c", &format!("echo y | {remove}")]), DEFAULT_TIMEOUT)
}

/// Each node responds on the published port.
fn is_published(fixture: &Fixture, port: u16) -> Result<()> {
    for node in &fixture.cluster.nodes {
        until(
            &format!("port {port} of {}", node.name()),
            DEFAULT_TIMEOUT,
            || {
                let url = format!("http://{}:{port}/", node.address());
                fixture
                    .cluster
                    .client
                    .get(&url, 3)?
                    .iter()
                    .try_for_each(|reply| reply.server_info().map(drop))?;
                Ok(Some(()))
            },
        )?;
    }
    Ok(())
}

fn the_ingress_network_is_replaced(fixture: &Fixture) -> Result<()> {
    let publish = ["--publish", "8060:80", "--replicas", "2"];
    fixture.create("before", &publish, "2/2")?;
    is_published(fixture, 8060)?;
    let error = remove_ingress(fixture, "ingress")?.refused()?;
    ensure!(
        error.contains("ingress network cannot be removed because service"),
        "{error}"
    );
    fixture.remove(&["before"])?;
    remove_ingress(fixture, "ingress")?.ok()?;
    let error = fixture.refused(&["service", "create", "--publish", "8060:80", "skep-test"])?;
    ensure!(
        error.contains("service needs ingress network, but no ingress network is present"),
        "{error}"
    );
    fixture.create("inside", &[], "1/1")?;
    let mtu = "com.docker.network.driver.mtu=1300";
    create(
        fixture,
        "mine",
        &["--ingress", "--subnet", "10.66.0.0/24", "--opt", mtu],
    )?;
    let error = fixture.refused(&["network", "create", "--driver", "overlay", "--ingress", "second"])?;
    ensure!(error.contains("is already present"), "{error}");
    let tasks = fixture.create("after", &publish, "2/2")?;
    is_published(fixture, 8060)?;
    let show = ["exec", &tasks[0].id, "ip", "-4", "address", "show", "eth0"];
    let shown = fixture.node(tasks[0].node).docker_ok(&show)?;
    ensure!(
        shown.contains(" 10.66.0.") && shown.contains("mtu 1250"),
        "{shown}"
    );
    fixture.remove(&["after", "inside"])?;
    remove_ingress(fixture, "mine")?.ok()?;
    create(fixture, "ingress", &["--ingress", "--subnet", "10.255.0.0/16"])
}

/// Names that a container on the network finds, each with the number of its addresses.
fn names(fixture: &Fixture, from: &TaskContainer, wanted: &[(&str, usize)]) -> Result<()> {
    until(&format!("the names {wanted:?}"), DEFAULT_TIMEOUT, || {
        for (name, count) in wanted {
            // The client reports an unknown name as an error.
            let found = swarm::resolve(fixture.node(from.node), &from.id, name).unwrap_or_default();
            ensure!(found.len() == *count, "{name}: {found:?}");
        }
        Ok(Some(()))
    })?;
    Ok(())
}

fn networks_of_a_running_service_change(fixture: &Fixture) -> Result<()> {
    create(fixture, "left", &["--attachable"])?;
    create(fixture, "right", &[])?;
    let create_on = |network: &str| fixture.create(&format!("on-{network}"), &["--network", network], "1/1");
    let left = create_on("left")?;
    let right = create_on("right")?;
    let named = "name=left,alias=shop,driver-opt=com.example.note=kept";
    let alone = ["--network", named, "--replicas", "2", "--endpoint-mode", "dnsrr"];
    fixture.create("web", &alone, "2/2")?;
    names(fixture, &left[0], &[("web", 2), ("shop", 2), ("tasks.shop", 2)])?;
    names(fixture, &right[0], &[("web", 0)])?;
    let format = "{{json (index .Spec.TaskTemplate.Networks 0).DriverOpts}}";
    let options = fixture.docker(&["service", "inspect", "--format", format, "web"])?;
    ensure!(options == r#"{"com.example.note":"kept"}"#, "{options}");

    let update = [
        "service",
        "update",
        "--detach",
        "--endpoint-mode",
        "vip",
        "--network-add",
    ];
    fixture.docker(&[&update[..], &["name=right,alias=store", "web"]].concat())?;
    names(
        fixture,
        &left[0],
        &[("web", 1), ("shop", 1), ("tasks.web", 2), ("store", 0)],
    )?;
    names(
        fixture,
        &right[0],
        &[("web", 1), ("store", 1), ("tasks.store", 2), ("shop", 0)],
    )?;
    reaches(fixture, &left[0], &["web".into(), "shop".into()])?;
    reaches(fixture, &right[0], &["web".into(), "store".into()])?;
    is_shown(fixture, "right")?;

    fixture.docker(&["service", "update", "--detach", "--network-rm", "left", "web"])?;
    names(fixture, &left[0], &[("web", 0), ("shop", 0)])?;
    names(fixture, &right[0], &[("web", 1), ("tasks.web", 2)])?;
    reaches(fixture, &right[0], &["web".into()])?;
    fixture.remove(&["web", "on-left", "on-right"])?;
    fixture.docker(&["network", "rm", "left", "right"])?;
    Ok(())
}

/// `docker network inspect --verbose` lists services with their tasks, and the nodes.
fn is_shown(fixture: &Fixture, network: &str) -> Result<()> {
    let text = fixture.docker(&["network", "inspect", "--verbose", network])?;
    let shown: Value = serde_json::from_str(&text)?;
    let web = &shown[0]["Services"]["web"];
    let peers = &shown[0]["Peers"];
    let vip = swarm::virtual_ip(fixture.node(1), "web", network)?.to_string();
    ensure!(web["VIP"] == vip.as_str(), "{text}");
    ensure!(web["Tasks"].as_array().map(Vec::len) == Some(2), "{text}");
    ensure!(peers.as_array().is_some_and(|peers| !peers.is_empty()), "{text}");
    Ok(())
}

fn services_use_node_local_networks(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(2);
    let placement = format!("node.hostname=={}", node.name());
    let placement = ["--constraint", placement.as_str()];
    let on_host = ["--network", "host"];
    let server = ["skep-test", "skep-testbox", "serve", "--port", "8070"];
    let create = ["service", "create", "--quiet", "--detach", "--name", "on-host"];
    fixture.docker(&[&create[..], &placement, &on_host, &server].concat())?;
    swarm::wait_for_replicas(fixture.node(1), "on-host", "1/1", DEFAULT_TIMEOUT)?;
    let publish = [
        "--network",
        "bridge",
        "--publish",
        "mode=host,published=8071,target=80",
    ];
    fixture.create("on-bridge", &[&placement[..], &publish].concat(), "1/1")?;
    for port in [8070, 8071] {
        until(&format!("port {port}"), DEFAULT_TIMEOUT, || {
            let url = format!("http://{}:{port}/", node.address());
            fixture.cluster.client.get(&url, 1)?[0].server_info()?;
            Ok(Some(()))
        })?;
    }
    let both = ["--network", "host", "--publish", "80:80", "skep-test"];
    fixture.docker(
        &[
            &["service", "create", "--quiet", "--detach", "--name", "both"],
            &both[..],
        ]
        .concat(),
    )?;
    until("the task says why it cannot run", DEFAULT_TIMEOUT, || {
        let errors = fixture.docker(&["service", "ps", "--no-trunc", "--format", "{{.Error}}", "both"])?;
        Ok(errors.contains("publish its ports with mode=host").then_some(()))
    })?;
    let shown = fixture.docker(&["service", "inspect", "--pretty", "on-host"])?;
    ensure!(shown.contains("host"), "{shown}");
    fixture.docker(&["service", "update", "--detach", "--network-rm", "host", "on-host"])?;
    fixture.remove(&["on-host", "on-bridge", "both"])
}

fn a_task_is_in_the_lan_and_on_an_overlay(fixture: &Fixture) -> Result<()> {
    let settings = [
        &["network", "create", "--config-only", "--opt", "parent=eth0"][..],
        &["--subnet", "192.168.50.0/24", "--ip-range", "192.168.50.160/28"],
        &["--gateway", "192.168.50.254", "settings"],
    ]
    .concat();
    for number in 1..=3 {
        fixture.node(number).docker_ok(&settings)?;
    }
    let lan = [
        "--driver",
        "macvlan",
        "--scope",
        "swarm",
        "--config-from",
        "settings",
    ];
    fixture.docker(&[&["network", "create"], &lan[..], &["lan"]].concat())?;
    create(fixture, "inner", &[])?;
    fixture.create("behind", &["--network", "inner"], "1/1")?;
    let task = &fixture.create("both", &["--network", "lan", "--network", "inner"], "1/1")?[0];
    reaches(fixture, task, &["behind".into()])?;
    let node = fixture.node(task.node);
    let address = "{{(index .NetworkSettings.Networks \"lan\").IPAddress}}";
    let address = node.docker_ok(&["inspect", "--format", address, &task.id])?;
    let url = format!("http://{}/", address.trim());
    fixture.cluster.client.get(&url, 1)?[0].server_info()?;
    let routes = node.docker_ok(&["exec", &task.id, "ip", "route"])?;
    ensure!(routes.contains("default via 192.168.50.254"), "{routes}");
    fixture.remove(&["both", "behind"])?;
    fixture.docker(&["network", "rm", "lan", "inner"])?;
    for number in 1..=3 {
        let node = fixture.node(number);
        // Docker keeps it while a network needs it.
        until("no node has a part of it left", DEFAULT_TIMEOUT, || {
            Ok(node.docker_ok(&["network", "rm", "settings"]).ok())
        })?;
    }
    Ok(())
}

fn only_tasks_with_a_firewall_are_tracked(fixture: &Fixture) -> Result<()> {
    super::task_netfilter::only_tasks_with_a_firewall_are_tracked(&fixture.cluster, "DOCKER_OUTPUT")
}
