//! Tests `skep doctor` and `skep status`. They must find nothing on a healthy node, and must find each fault
//! that the test injects. If a node's network does not come up, the reason must appear wherever users look.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;
use skep_tests::health::{Repair, check_fault};
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{Cluster, Node, Output, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<Cluster>] = &[
    gate("a_healthy_node_has_no_findings", a_healthy_node_has_no_findings),
    slow(
        "packets_that_rp_filter_drops_are_found",
        packets_that_rp_filter_drops_are_found,
    ),
];

pub const ON_OWN_NODE: &[Test<()>] = &[slow("doctor_finds_injected_faults", doctor_finds_injected_faults)];

/// Each entry has a fault's name in the doctor's output, the script that causes it, and the script that fixes
/// it.
const FAULTS: &[(&str, &str, &str)] = &[
    ("bpffs", "umount /sys/fs/bpf", "mount -t bpf bpf /sys/fs/bpf"),
    (
        "disk",
        "mount -t tmpfs -o size=16m tmpfs /var/lib/skep",
        "umount /var/lib/skep",
    ),
    (
        "disk",
        "mount -t tmpfs -o size=2g,nr_inodes=100 tmpfs /var/lib/skep",
        "umount /var/lib/skep",
    ),
    (
        "disk",
        "mount -t tmpfs -o ro tmpfs /var/lib/skep",
        "umount /var/lib/skep",
    ),
    // The table's size is global to the machine, so a fake value is mounted over the kernel's.
    (
        "conntrack",
        "cd /proc/sys/net/netfilter; cat nf_conntrack_max >/run/count; mount --bind /run/count nf_conntrack_count",
        "umount /proc/sys/net/netfilter/nf_conntrack_count",
    ),
    ("time", "kill $(cat /run/clock.pid)", CLOCK),
    (
        "ports-in-use",
        "ip link add other type vxlan id 7 dstport 4789 && ip link set other up",
        "ip link del other",
    ),
    (
        "firewall-ports",
        "iptables -P INPUT DROP",
        "iptables -P INPUT ACCEPT",
    ),
    (
        "firewall-ports",
        "nft 'add table inet mine; add chain inet mine input { type filter hook input priority 0; }; \
         add rule inet mine input udp dport 7946 drop'",
        "nft delete table inet mine",
    ),
    (
        "firewall-forward",
        "nft 'add table inet mine; add chain inet mine forward { type filter hook forward priority 0; policy drop; }'",
        "nft delete table inet mine",
    ),
    (
        "firewall-dns",
        "nft 'add table inet mine; add chain inet mine input { type filter hook input priority 0; }; \
         add rule inet mine input udp dport 53 drop'",
        "nft delete table inet mine",
    ),
    (
        "iptables-variants",
        "iptables-legacy -A FORWARD -p tcp --dport 9 -j ACCEPT",
        "iptables-legacy -F FORWARD",
    ),
    (
        "docker-user",
        "iptables -I DOCKER-USER -p tcp --dport 5432 -m connlimit --connlimit-above 2 -j DROP",
        "iptables -D DOCKER-USER -p tcp --dport 5432 -m connlimit --connlimit-above 2 -j DROP",
    ),
];

/// Fakes a time daemon, because test nodes use the machine's clock.
const CLOCK: &str = "cp -f $(command -v sleep) /run/chronyd
                     setsid /run/chronyd 600 >/dev/null 2>&1 & echo $! >/run/clock.pid";

fn sh(node: &Node, script: &str) -> Result<String> {
    node.exec(&["sh", "-ec", script])?
        .ok()
        .with_context(|| script.to_string())
}

/// Returns the names of the findings of `skep doctor`, and checks that the exit code matches them.
fn names(output: &Output) -> Result<Vec<String>> {
    let report: Value = serde_json::from_str(&output.stdout).with_context(|| output.to_string())?;
    let findings = report["findings"].as_array().context("no findings")?;
    let has_error = findings.iter().any(|finding| finding["severity"] == "error");
    ensure!(output.code == i32::from(has_error), "{output}");
    let names = findings.iter().filter_map(|finding| finding["id"].as_str());
    Ok(names.map(String::from).collect())
}

fn found(node: &Node, options: &[&str]) -> Result<Vec<String>> {
    names(&node.skep_output(&[&["doctor", "--format", "json"], options].concat())?)
}

fn expect(node: &Node, options: &[&str], expected: &[&str]) -> Result<()> {
    let output = node.skep_output(&[&["doctor", "--format", "json"], options].concat())?;
    let names = names(&output)?;
    ensure!(names == expected, "expected {expected:?}: {output}");
    Ok(())
}

fn a_healthy_node_has_no_findings(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    sh(node, CLOCK)?;
    // Tasks of the tests before may still be starting.
    let (status, _) = until("a healthy swarm", DEFAULT_TIMEOUT, || {
        let status = node.skep(&["status"])?;
        ensure!(status.lines().next() == Some("healthy"), "{status}");
        Ok(Some(status))
    })?;
    ensure!(
        status.contains("3 of 3 ready") && status.lines().count() < 24,
        "{status}"
    );
    let output = node.skep_output(&["doctor"])?;
    ensure!(
        output.code == 0 && output.stdout.trim() == "nothing is wrong" && !output.stderr.contains("hint"),
        "{output}"
    );
    sh(node, "ethtool --features eth0 tx-udp_tnl-segmentation off")?;
    let output = node.skep_output(&["doctor"])?;
    sh(node, "ethtool --features eth0 tx-udp_tnl-segmentation on")?;
    ensure!(
        output.code == 0 && output.stderr.contains("jumbo frames") && output.stderr.contains("direct paths"),
        "{output}"
    );
    let all = node.skep(&["status", "--all"])?;
    ensure!(
        cluster.nodes.iter().all(|node| all.contains(node.name())),
        "{all}"
    );
    Ok(())
}

/// The kernel would route replies to one node through an interface that leads nowhere.
fn packets_that_rp_filter_drops_are_found(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let other = cluster.node(2).address();
    let strict = "/proc/sys/net/ipv4/conf/eth0/rp_filter";
    let before = sh(node, &format!("cat {strict}"))?;
    let broken = format!(
        "echo 1 >{strict}; ip link add wrong type veth; ip link set wrong up; ip route add {other} dev wrong"
    );
    sh(node, &broken)?;
    let names = found(node, &[]);
    sh(node, &format!("ip link del wrong; echo {before} >{strict}"))?;
    let names = names?;
    ensure!(names.contains(&"rp-filter".to_string()), "{names:?}");
    swarm::wait_for_nodes(node, 3, DEFAULT_TIMEOUT)?;
    Ok(())
}

/// On a node of its own, at first without a swarm.
fn doctor_finds_injected_faults(_: &()) -> Result<()> {
    let cluster = Cluster::builder("doctor").build()?;
    let node = cluster.node(1);
    sh(node, CLOCK)?;
    expect(node, &["--pre"], &[])?;
    for (name, make, fix) in FAULTS {
        sh(node, make)?;
        let result = expect(node, &["--pre"], &[name]).with_context(|| make.to_string());
        sh(node, fix)?;
        result?;
    }
    expect(node, &["--pre"], &[])?;
    commands_and_capabilities(node)?;
    rules_that_nft_refuses(node)?;
    network_setup_failure(node)?;
    port_in_use(node)?;
    ip_forward_disabled(node)?;
    agent_faults(node)?;
    engine_faults(node)
}

fn commands_and_capabilities(node: &Node) -> Result<()> {
    let binary = skep_tests::cluster::agent_binary()?.display().to_string();
    let doctor = [binary.as_str(), "doctor", "--pre", "--format", "json"];
    let without_bpf = ["setpriv", "--bounding-set=-bpf", "--inh-caps=-bpf"];
    let output = node.exec(&[&without_bpf[..], &doctor].concat())?;
    ensure!(names(&output)? == ["kernel"], "{output}");
    sh(
        node,
        "mkdir /run/few; for name in iptables iptables-save nsenter; do ln -s $(command -v $name) /run/few; done",
    )?;
    let output = node.exec(&[&["env", "PATH=/run/few"][..], &doctor].concat())?;
    ensure!(names(&output)? == ["commands"], "{output}");
    let output = node.exec(&[&["env", "SKEP_DOCKER_SOCKET=/run/none.sock"][..], &doctor].concat())?;
    ensure!(names(&output)? == ["docker"], "{output}");
    Ok(())
}

/// An `nft` that rejects the rules, as version 1.1.7 did with a name that had become a keyword.
const OTHER_NFT: &str = r#"cp $(command -v nft) /run/nft.real
cat >/run/nft <<'END'
#!/bin/sh
[ "$1" != -c ] || { printf '/dev/stdin:1:7-12: Error: syntax error, unexpected tunnel\nchain tunnel {\n      ^^^^^^\n' >&2; exit 1; }
exec /run/nft.real "$@"
END
chmod +x /run/nft
mount --bind /run/nft $(command -v nft)"#;

fn rules_that_nft_refuses(node: &Node) -> Result<()> {
    sh(node, OTHER_NFT)?;
    let found = expect(node, &["--pre"], &["nft"]);
    let init = node.docker(&["swarm", "init", "--advertise-addr", &node.address().to_string()]);
    sh(node, "umount $(command -v nft)")?;
    found?;
    let refused = init?.refused()?;
    ensure!(
        refused.contains("unexpected tunnel in \"chain tunnel {\""),
        "{refused}"
    );
    Ok(())
}

/// Every command that a user might run must show the reason.
fn network_setup_failure(node: &Node) -> Result<()> {
    sh(node, "umount /sys/fs/bpf")?;
    node.docker_ok(&["swarm", "init", "--advertise-addr", &node.address().to_string()])?;
    node.docker_ok(&["network", "create", "--driver", "overlay", "app"])?;
    let create = [
        "service",
        "create",
        "--detach",
        "--name",
        "web",
        "--network",
        "app",
        "skep-test",
    ];
    node.docker_ok(&create)?;
    let reason = "/sys/fs/bpf/skep";
    let mut shown = Duration::ZERO;
    for command in [
        &["service", "ps", "--no-trunc", "web"][..],
        &["node", "inspect", "self"],
    ] {
        let ((), took) = until("the reason", DEFAULT_TIMEOUT, || {
            let text = node.docker_ok(command)?;
            ensure!(text.contains(reason), "{command:?}: {text}");
            Ok(Some(()))
        })?;
        shown += took;
    }
    println!("    the reason was shown after {shown:.1?}");
    let nodes = node.docker_ok(&["node", "ls"])?;
    ensure!(nodes.contains("Unknown"), "{nodes}");
    let status = node.skep(&["status"])?;
    ensure!(
        status.starts_with("failing: ") && status.contains(reason),
        "{status}"
    );
    let names = found(node, &[])?;
    ensure!(
        ["bpffs", "network"]
            .iter()
            .all(|name| names.contains(&name.to_string())),
        "{names:?}"
    );
    let mount = || sh(node, "mount -t bpf bpf /sys/fs/bpf").map(drop);
    check_fault(node, reason, Repair::By(&mount))?;
    swarm::wait_for_replicas(node, "web", "1/1", DEFAULT_TIMEOUT)?;
    until("a healthy node", DEFAULT_TIMEOUT, || {
        expect(node, &[], &[])?;
        Ok(Some(()))
    })?;
    Ok(())
}

/// A plain container publishes a port before the swarm does.
fn port_in_use(node: &Node) -> Result<()> {
    let taker = ["run", "--detach", "--name", "taker", "--publish", "8080:80"];
    node.engine(&[&taker[..], &["busybox", "sleep", "600"]].concat())?
        .ok()?;
    node.docker_ok(&["service", "update", "--detach", "--publish-add", "8080:80", "web"])?;
    let finds = |names: &[&str]| {
        until("what the doctor finds", DEFAULT_TIMEOUT, || {
            expect(node, &[], names)?;
            Ok(Some(()))
        })
    };
    let found = finds(&["network-problem"]);
    let marked = until("a failing port", DEFAULT_TIMEOUT, || {
        let status: Value = serde_json::from_str(&node.skep(&["status", "--format", "json"])?)?;
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let port = conditions.find(|condition| condition["object"] == "web:8080/tcp");
        ensure!(port.is_some_and(|port| port["state"] == "failing"), "{status}");
        Ok(Some(()))
    });
    let remove = || node.engine(&["rm", "--force", "taker"])?.ok().map(drop);
    check_fault(node, "published port 8080/tcp", Repair::AdviceThen(&remove))?;
    found?;
    marked?;
    finds(&[])?;
    Ok(())
}

/// The agent cannot switch it on, so the remedy explains how.
fn ip_forward_disabled(node: &Node) -> Result<()> {
    let setting = "/proc/sys/net/ipv4/ip_forward";
    sh(
        node,
        &format!("echo 0 >/run/off; mount --bind -o ro /run/off {setting}"),
    )?;
    let reported = until("a remedy for ip_forward", DEFAULT_TIMEOUT, || {
        let status = node.skep(&["status", "--all"])?;
        ensure!(status.contains("sysctl -w net.ipv4.ip_forward=1"), "{status}");
        Ok(Some(()))
    });
    let unmount = || sh(node, &format!("umount {setting}")).map(drop);
    check_fault(node, "net.ipv4.ip_forward is 0", Repair::By(&unmount))?;
    reported.map(drop)
}

fn agent_faults(node: &Node) -> Result<()> {
    node.stop_agent(Signal::SIGTERM)?;
    expect(node, &[], &["agent"])?;
    sh(node, "mv /var/lib/skep/root.crt /run")?;
    node.start_agent()?;
    let names = found(node, &[])?;
    sh(node, "mv /run/root.crt /var/lib/skep")?;
    ensure!(names == ["stored-state"], "{names:?}");
    node.restart_agent()
}

fn engine_faults(node: &Node) -> Result<()> {
    node.docker_ok(&["service", "rm", "web"])?;
    node.docker_ok(&["swarm", "leave", "--force"])?;
    sh(
        node,
        "sed -i -e 's/\"live-restore\": true/\"live-restore\": false/' -e 's/overlay2/vfs/; s/overlayfs/native/' /etc/docker/daemon.json",
    )?;
    node.restart_dockerd()?;
    expect(node, &[], &["docker-live-restore", "docker-storage"])?;
    node.engine(&["swarm", "init", "--advertise-addr", "127.0.0.1"])?
        .ok()?;
    let names = found(node, &[])?;
    ensure!(
        names.first().is_some_and(|name| name == "docker-swarm"),
        "{names:?}"
    );
    let token = node.engine(&["swarm", "join-token", "--quiet", "worker"])?.ok()?;
    let join = ["swarm", "join", "--token", token.trim(), "127.0.0.1:2377"];
    let refused = node.docker(&join)?.refused()?;
    ensure!(
        refused.contains("manager of Docker's own Swarm mode"),
        "{refused}"
    );
    // The agent looks for it when it starts, and then serves no API.
    node.stop_agent(Signal::SIGTERM)?;
    let status = node.skep_output(&["status"])?;
    ensure!(
        status.code == 1 && status.stderr.contains("is in Swarm mode, which Skep replaces"),
        "{status}"
    );
    Ok(())
}
