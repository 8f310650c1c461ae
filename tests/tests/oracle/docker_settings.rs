//! Gives a node of Swarm and one of Skep each setting of Docker that may close a host port, and compares who reaches
//! a task's port and a plain container's. `docs/reference/docker-settings.md` lists all settings.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::client::replies;
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Engine, Node, health, swarm, until};

use super::{build_images, concurrently};

pub const TESTS: &[Test<()>] = &[slow("docker_settings", compare)];

const TIMEOUT: Duration = Duration::from_secs(60);

struct Row {
    /// Members of `daemon.json`, each with a final comma.
    json: &'static str,
    flags: &'static str,
    /// The options with which the administrator has created `docker_gwbridge`. `$B` is the bridge driver's prefix.
    gwbridge: &'static str,
    rules: &'static str,
    /// The clients that connect: the LAN by `v4` and `v6`, and the `node` at 127.0.0.1. The node's containers dial
    /// its address from an `overlay` and from a `bridge` network, and the former also dials its `gateway`.
    open: &'static str,
    /// Whether Swarm refuses `bridge`. Docker 29 has removed that inconsistency (moby commit 1ad9599da7).
    isolates_bridge: bool,
    /// A text in `skep status`. Without one, the status is `healthy`.
    finding: &'static str,
    /// An event on Skep's node, after which the same clients must connect.
    then: fn(&Node) -> Result<()>,
}

const DEFAULTS: Row = Row {
    json: "",
    flags: "",
    gwbridge: "",
    rules: "",
    open: "v4 v6 node overlay gateway bridge",
    isolates_bridge: false,
    finding: "",
    then: |_| Ok(()),
};

/// Closes both ports in `INPUT`, as `ufw deny` does.
const DENY: &str =
    "for tool in iptables ip6tables; do $tool -A INPUT -i eth0 -p tcp --dport 8081:8082 -j REJECT; done";
/// Closes both ports to the node's containers too, as ufw's default policy does.
const DENY_ALL: &str =
    "for tool in iptables ip6tables; do $tool -A INPUT ! -i lo -p tcp --dport 8081:8082 -j REJECT; done";
const DENY_BRIDGE: &str =
    "nft 'table inet mine { chain input { type filter hook input priority 0; iifname docker0 reject; }; }'";
const BAN_IPV6: &str = "ip6tables -I DOCKER-USER -s 2001:db8:50::250 -j DROP";
const IPV6: &str = "--ipv6 --subnet fd00:18::/64";

#[rustfmt::skip]
const ROWS: &[Row] = &[
    Row { rules: DENY, open: "v4 node overlay gateway bridge", ..DEFAULTS },
    Row { rules: DENY_ALL, open: "v4 node", then: Node::restart_agent, ..DEFAULTS },
    Row { rules: DENY_BRIDGE, open: "v4 v6 node overlay gateway", ..DEFAULTS },
    // These settings concern only other networks.
    Row {
        json: r#""ip": "127.0.0.1", "icc": false, "ip-masq": false,"#,
        flags: "--default-network-opt=bridge=$B.host_binding_ipv4=127.0.0.1",
        rules: BAN_IPV6,
        isolates_bridge: true,
        ..DEFAULTS
    },
    Row { json: r#""iptables": false,"#, rules: DENY, open: "node overlay gateway bridge", then: restart_agent_with_damaged_file, ..DEFAULTS },
    Row { flags: "--iptables=false", ..DEFAULTS },
    Row { flags: "--iptables=false --userland-proxy=false", open: "", ..DEFAULTS },
    Row { json: r#""userland-proxy": false,"#, open: "v4 node bridge", isolates_bridge: true, ..DEFAULTS },
    Row { json: r#""userland-proxy": false,"#, gwbridge: IPV6, isolates_bridge: true, ..DEFAULTS },
    Row { flags: "--ip6tables=false", gwbridge: IPV6, rules: DENY, open: "v4 node overlay gateway bridge", ..DEFAULTS },
    Row { gwbridge: IPV6, rules: BAN_IPV6, open: "v4 node overlay gateway bridge", finding: "refuses IPv6 clients", ..DEFAULTS },
    Row { gwbridge: "-o $B.host_binding_ipv4=127.0.0.1", open: "node", then: reboot, ..DEFAULTS },
    Row { gwbridge: "-o $B.host_binding_ipv4=::", open: "v6", ..DEFAULTS },
    Row { gwbridge: "--ipv6 -o $B.gateway_mode_ipv4=routed", open: "v6", ..DEFAULTS },
    Row { gwbridge: "--ipv6 -o $B.gateway_mode_ipv6=routed", open: "v4 node overlay gateway bridge", ..DEFAULTS },
    Row {
        flags: "--ip-forward=false",
        rules: "sysctl -w net.ipv4.ip_forward=0",
        open: "v6 node overlay gateway bridge",
        finding: "ip_forward is 0",
        ..DEFAULTS
    },
];

fn compare(_: &()) -> Result<()> {
    build_images()?;
    let side = |is_skep| {
        let failures = ROWS.iter().filter_map(|row| {
            let error = run(row, is_skep).err()?;
            let name = if is_skep { "Skep" } else { "Swarm" };
            Some(format!(
                "{name} with {:?}: {error:#}",
                [row.json, row.flags, row.gwbridge, row.rules]
            ))
        });
        Ok(Vec::from_iter(failures))
    };
    let (swarm, skep) = concurrently(|| side(false), || side(true))?;
    let failures = [swarm, skep].concat();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn run(row: &Row, is_skep: bool) -> Result<()> {
    let builder = match is_skep {
        true => Cluster::builder("settingsb"),
        false => Cluster::builder("settingsa").without_agent(),
    };
    let cluster = builder.nodes(1).engine(Engine::Newest).build()?;
    configure(&cluster, row)?;
    swarm::form(&cluster)?;
    let node = cluster.node(1);
    let words = |line: &'static str| Vec::from_iter(line.split(' '));
    // With IPv6 on the bridge, Skep serves IPv6 clients only if the container has an IPv6 address.
    let ipv6 = match is_skep && row.gwbridge.contains("--ipv6") {
        true => words("--ipv6"),
        false => Vec::new(),
    };
    node.docker_ok(&[words("network create --driver overlay --attachable app"), ipv6].concat())?;
    let options =
        "--no-resolve-image --network app --endpoint-mode dnsrr --publish mode=host,published=8081,target=80";
    // With IPv6 on the bridge, Swarm needs a server that listens for IPv6.
    let options = [
        words(options),
        vec!["--entrypoint", "skep-testbox serve --address ::"],
    ]
    .concat();
    swarm::create(&cluster, "web", &options, "1/1")?;
    node.docker_ok(&words(
        "run --detach --restart always --network app --publish 8082:80 skep-test skep-testbox serve --address ::",
    ))?;
    node.docker_ok(&words(
        "run --detach --restart always --name overlay --network app skep-test",
    ))?;
    node.docker_ok(&words("run --detach --restart always --name bridge skep-test"))?;
    let expected = match row.isolates_bridge && !is_skep {
        true => row.open.trim_end_matches(" bridge"),
        false => row.open,
    };
    expect_clients(&cluster, expected)?;
    if is_skep {
        (row.then)(node)?;
        expect_clients(&cluster, expected).context("afterwards")?;
    }
    match row.finding {
        _ if !is_skep => Ok(()),
        "" => health::wait_until_healthy(node),
        text => until(text, TIMEOUT, || {
            Ok(node.skep_output(&["status"])?.stdout.contains(text).then_some(()))
        })
        .map(drop),
    }
}

fn expect_clients(cluster: &Cluster, expected: &str) -> Result<()> {
    for port in [8081, 8082] {
        // An open port may need a moment, but a closed one must never be open.
        let (open, _) = until("the open ports", TIMEOUT, || {
            let open = clients(cluster, port)?;
            let is_wrong = open.iter().any(|client| !expected.contains(client));
            ensure!(
                is_wrong || open.join(" ") == expected,
                "only {open:?} reach port {port}"
            );
            Ok(Some(open.join(" ")))
        })?;
        ensure!(open == expected, "{open} reach port {port}");
    }
    Ok(())
}

fn reboot(node: &Node) -> Result<()> {
    node.kill()?;
    node.revive()
}

fn restart_agent_with_damaged_file(node: &Node) -> Result<()> {
    node.exec(&["sh", "-ec", "echo , >>/etc/docker/daemon.json"])?
        .ok()?;
    node.restart_agent()?;
    health::wait_until_healthy(node)
}

fn configure(cluster: &Cluster, row: &Row) -> Result<()> {
    let node = cluster.node(1);
    let sh = |script: &str| {
        node.exec(&["sh", "-ec", &format!("B=com.docker.network.bridge; {script}")])?
            .ok()
            .map(drop)
    };
    let address = "ip address add dev eth0 nodad 2001:db8:50:";
    sh(&format!("{address}:1/64"))?;
    cluster
        .client
        .exec(&["sh", "-ec", &format!("{address}:250/64")])?
        .ok()?;
    let Row {
        json,
        flags,
        gwbridge,
        ..
    } = row;
    if !json.is_empty() || !flags.is_empty() {
        let script = format!(
            "cd /etc/docker; sed -i '1s/$/{json}/' daemon.json; echo {flags} >flags; nft flush ruleset"
        );
        node.without_dockerd(|| sh(&script))?;
    }
    if !gwbridge.is_empty() {
        let create = format!("network create -o $B.name=docker_gwbridge {gwbridge} docker_gwbridge");
        sh(&format!("docker --host unix:///run/skep/engine.sock {create}"))?;
    }
    sh(row.rules)
}

fn clients(cluster: &Cluster, port: u16) -> Result<Vec<&'static str>> {
    let mut open = Vec::new();
    for (name, address) in [
        ("v4", "192.168.50.1"),
        ("v6", "[2001:db8:50::1]"),
        ("node", "127.0.0.1"),
        ("overlay", "192.168.50.1"),
        ("gateway", "$(ip route | awk '/^default/ { print $3 }')"),
        ("bridge", "192.168.50.1"),
    ] {
        let get = [
            "get",
            &format!("http://{address}:{port}/"),
            "--timeout-ms",
            "1500",
        ];
        let script = format!("skep-testbox {}", get.join(" "));
        let output = match name {
            "v4" | "v6" => cluster.client.testbox(&get)?,
            "node" => cluster.node(1).testbox(&get)?,
            "bridge" => cluster.node(1).docker(&["exec", "bridge", "sh", "-c", &script])?,
            _ => cluster
                .node(1)
                .docker(&["exec", "overlay", "sh", "-c", &script])?,
        };
        open.extend(
            replies(&output)?
                .pop()
                .context("no request was made")?
                .ok
                .then_some(name),
        );
    }
    Ok(open)
}
