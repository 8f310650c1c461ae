//! Runs the steps of `scripts/inside.txt`, which compare what programs in containers see.
//!
//! The two clusters give out different addresses. So a step's output shows each address of a container as
//! `<NAME@NETWORK>`, and a command may use the same form. A container's short id is shown as `<NAME@id>`.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;
use skep_tests::client::Background;
use skep_tests::{Cluster, Node, Output, network, swarm, until};

use super::http;
use super::script::ProbeKind;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The records of the nodes' name server.
const PUBLIC_NAMES: &str = "public.example 192.0.2.1";
/// Shell functions for `in` steps. Each prints addresses, and fails if there is none.
const FUNCTIONS: &str = r#"
resolve() { skep-testbox resolve "$@" | grep -oE '([0-9]+\.){3}[0-9]+'; }
source_seen_by() { timeout 1 wget -q -O - "http://$1/" | grep -o '"client":"[0-9.]*' | cut -d '"' -f 4; }
"#;

struct Container<'a> {
    node: &'a Node,
    id: String,
    /// Without the id of a task.
    name: String,
    /// Each address and the short id, with its placeholder.
    placeholders: Vec<(String, String)>,
}

/// Joins the second node, and starts a name server and a web server outside the swarm.
pub fn set_up(cluster: &Cluster) -> Result<[Background; 2]> {
    let manager = cluster.node(1);
    let address = format!("{}:2377", manager.address());
    // An earlier script may have begun to rotate the root certificate. The end of that changes the token.
    until("the join of the second node", TIMEOUT, || {
        let token = manager.docker_ok(&["swarm", "join-token", "--quiet", "worker"])?;
        cluster
            .node(2)
            .docker_ok(&["swarm", "join", "--token", &token, &address])
            .map(Some)
    })?;
    swarm::wait_for_nodes(manager, 2, TIMEOUT)?;
    let outside = network::OUTSIDE_ADDRESS.to_string();
    Ok([
        cluster
            .client
            .start(&["names", PUBLIC_NAMES, "--listen", &outside])?,
        cluster.client.start(&["serve"])?,
    ])
}

/// Removes the script's services, containers and networks, and the second node.
pub fn tear_down(cluster: &Cluster) -> Result<()> {
    let manager = cluster.node(1);
    for service in manager.docker_ok(&["service", "ls", "--quiet"])?.lines() {
        manager.docker_ok(&["service", "rm", service])?;
    }
    for node in &cluster.nodes {
        for id in node
            .docker_ok(&["ps", "--all", "--quiet", "--filter", "is-task=false"])?
            .lines()
        {
            node.docker_ok(&["rm", "--force", id])?;
        }
    }
    // Swarm removes a network only after the second node has reported the end of its tasks.
    until("removal of the networks", TIMEOUT, || {
        let overlays = manager.docker_ok(&[
            "network",
            "ls",
            "--filter",
            "driver=overlay",
            "--format",
            "{{.Name}}",
        ])?;
        for name in overlays.lines().filter(|name| *name != "ingress") {
            manager.docker_ok(&["network", "rm", name])?;
        }
        Ok(Some(()))
    })?;
    cluster.node(2).docker_ok(&["swarm", "leave"])?;
    manager
        .docker_ok(&["node", "rm", "--force", cluster.node(2).name()])
        .map(drop)
}

pub fn probe(cluster: &Cluster, kind: ProbeKind, name: &str, argument: &str) -> Result<Output> {
    let containers = containers(cluster)?;
    let container = containers.iter().find(|container| container.name == name);
    let Container { node, id, .. } = container.with_context(|| format!("{name} does not run"))?;
    let mut placeholders: Vec<_> = containers
        .iter()
        .flat_map(|container| container.placeholders.clone())
        .collect();
    placeholders.extend(
        cluster
            .nodes
            .iter()
            .map(|node| (node.address().to_string(), format!("<{}>", node.name()))),
    );
    placeholders.push((network::OUTSIDE_ADDRESS.to_string(), "<outside>".to_string()));
    let argument = placeholders
        .iter()
        .fold(argument.to_string(), |text, (value, placeholder)| {
            text.replace(placeholder, value)
        });
    let output = match kind {
        ProbeKind::Exec => node.docker(&[
            "exec",
            id,
            "sh",
            "-o",
            "pipefail",
            "-c",
            &format!("{FUNCTIONS}{argument}"),
        ])?,
        ProbeKind::Inspect => node.docker(&["inspect", "--format", &argument, id])?,
        ProbeKind::Netns => {
            let path = node.docker_ok(&["inspect", "--format", "{{.NetworkSettings.SandboxKey}}", id])?;
            node.exec(&["nsenter", &format!("--net={path}"), "sh", "-c", &argument])?
        }
    };
    let stdout = replace_words(&output.stdout, &placeholders);
    Ok(Output { stdout, ..output })
}

/// Replaces only whole words, because 10.0.1.2 is a prefix of 10.0.1.20.
fn replace_words(text: &str, placeholders: &[(String, String)]) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '.';
    let replace = |part: &str| {
        let word = part.trim_end_matches(is_separator);
        match placeholders.iter().find(|(value, _)| value == word) {
            Some((_, placeholder)) => part.replace(word, placeholder),
            None => part.to_string(),
        }
    };
    text.split_inclusive(is_separator).map(replace).collect()
}

fn containers(cluster: &Cluster) -> Result<Vec<Container<'_>>> {
    let mut containers = Vec::new();
    for node in &cluster.nodes {
        let reply = http::request(&node.docker_host(), "GET", "/containers/json", None)?;
        for row in serde_json::from_str::<Vec<Value>>(&reply.body)? {
            containers.push(container(node, &row).with_context(|| format!("unexpected container: {row}"))?);
        }
    }
    Ok(containers)
}

fn container<'a>(node: &'a Node, row: &Value) -> Option<Container<'a>> {
    let id = row["Id"].as_str()?;
    let name = row["Names"][0].as_str()?.trim_start_matches('/');
    let name = name.rsplit_once('.').map_or(name, |(name, _)| name);
    let mut placeholders = vec![(id.get(..12)?.to_string(), format!("<{name}@id>"))];
    for (network, endpoint) in row["NetworkSettings"]["Networks"].as_object()? {
        let address = endpoint["IPAddress"].as_str()?;
        if !address.is_empty() {
            placeholders.push((address.to_string(), format!("<{name}@{network}>")));
        }
    }
    Some(Container {
        node,
        id: id.to_string(),
        name: name.to_string(),
        placeholders,
    })
}
