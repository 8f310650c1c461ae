//! Tests that ordinary tasks have no NAT rules and no connection tracking, that DNS works without them, and
//! that tasks with their own rules keep them. The suite `docker29` runs this with Docker's nftables backend.

use std::net::Ipv4Addr;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::{Cluster, Node, Output, swarm, until};

use super::DEFAULT_TIMEOUT;

const NETWORK: &str = "quick";
const OUTSIDE_NAME: &str = "www.corp";
const OUTSIDE_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 3);
/// The options of dig for UDP and for TCP.
const TRANSPORTS: [&str; 2] = ["+notcp", "+tcp"];

/// Stands in for the rules of a restarted Docker, before the agent removes them. Port 9 is closed.
const RETURNED_RULES: &str = "table ip docker-dns {
    chain returned {
        type nat hook output priority -100;
        ip daddr 127.0.0.11 udp dport 53 dnat to 127.0.0.11:9
        ip daddr 127.0.0.11 tcp dport 53 dnat to 127.0.0.11:9
    }
}
";

/// The only task of a service. Commands enter its network namespace without Docker, which may be down.
struct Task<'a> {
    service: &'static str,
    node: &'a Node,
    id: String,
    vip: Ipv4Addr,
    /// The option of nsenter that enters the task's network namespace.
    enter: String,
}

impl<'a> Task<'a> {
    fn create(cluster: &'a Cluster, service: &'static str, options: &[&str]) -> Result<Self> {
        let node = cluster.node(2);
        let here = format!("node.hostname=={}", node.name());
        let options = [&["--network", NETWORK, "--constraint", &here], options].concat();
        let id = swarm::create(cluster, service, &options, "1/1")?.remove(0).id;
        let path = node.docker_ok(&["inspect", "--format", "{{.NetworkSettings.SandboxKey}}", &id])?;
        Ok(Self {
            service,
            node,
            id,
            vip: swarm::virtual_ip(cluster.node(1), service, NETWORK)?,
            enter: format!("--net={path}"),
        })
    }

    fn sh(&self, script: &str) -> Result<Output> {
        self.node.exec(&["nsenter", &self.enter, "sh", "-ec", script])
    }

    fn rules(&self) -> Result<String> {
        self.sh("nft list ruleset; iptables-save")?.ok()
    }

    fn wait_until_without_nat(&self) -> Result<()> {
        until(&format!("no NAT in {}", self.service), DEFAULT_TIMEOUT, || {
            let rules = self.rules()?;
            ensure!(!rules.to_lowercase().contains("dnat"), "{rules}");
            Ok(Some(()))
        })?;
        Ok(())
    }

    fn dig(&self, transport: &str, name: &str) -> Result<Output> {
        self.sh(&format!(
            "dig +tries=1 +time=20 +short {transport} @127.0.0.11 {name}"
        ))
    }

    fn resolves(&self, name: &str, address: Ipv4Addr) -> Result<()> {
        for transport in TRANSPORTS {
            let output = self.dig(transport, name)?;
            ensure!(
                output.ok()? == address.to_string(),
                "in {}: {output}",
                self.service
            );
        }
        Ok(())
    }

    fn reaches(&self, server: Ipv4Addr, port: u16) -> Result<()> {
        swarm::responding_hosts(self.node, &self.id, &format!("http://{server}:{port}/"), 1).map(drop)
    }

    fn tracked_connections(&self) -> Result<u32> {
        let count = self.sh("cat /proc/sys/net/netfilter/nf_conntrack_count")?.ok()?;
        Ok(count.parse()?)
    }
}

struct Tasks<'a> {
    plain: Task<'a>,
    /// Has its own name server on port 53, which it reaches through Docker's resolver.
    custom: Task<'a>,
    /// Has `NET_ADMIN` and a NAT rule.
    guarded: Task<'a>,
    /// Has a NAT rule but no `NET_ADMIN`, as with a privileged container in its network namespace.
    shared: Task<'a>,
}

impl Tasks<'_> {
    fn resolve_names(&self) -> Result<()> {
        for task in [&self.plain, &self.custom, &self.guarded, &self.shared] {
            task.resolves("plain", self.plain.vip)?;
        }
        self.custom.resolves(OUTSIDE_NAME, OUTSIDE_ADDRESS)
    }

    fn check(&self) -> Result<()> {
        let server = self.plain.vip;
        self.plain.wait_until_without_nat()?;
        self.custom.wait_until_without_nat()?;
        self.resolve_names()?;
        for task in [&self.plain, &self.custom] {
            // Connections from before the removal of Docker's rules may still count.
            let before = task.tracked_connections()?;
            task.resolves("plain", server)?;
            task.reaches(server, 80)?;
            let after = task.tracked_connections()?;
            ensure!(
                after <= before,
                "{} tracks connections: {before}, {after}",
                task.service
            );
        }
        self.guarded.reaches(server, 81)?;
        self.shared.reaches(server, 81)
    }

    /// No query waits for a timeout while the agent is down.
    fn queries_are_refused(&self) -> Result<()> {
        for task in [&self.plain, &self.guarded] {
            for transport in TRANSPORTS {
                let output = task.dig(transport, "plain")?;
                ensure!(
                    output.stdout.contains("connection refused"),
                    "in {}: {output}",
                    task.service
                );
            }
        }
        Ok(())
    }

    fn survive_a_restart_of_docker(&self) -> Result<()> {
        let plain = &self.plain;
        plain.sh(&format!("nft '{RETURNED_RULES}'"))?.ok()?;
        plain.resolves("plain", plain.vip)?;
        plain.node.without_dockerd(|| {
            plain.resolves("plain", plain.vip)?;
            let output = self.custom.dig("+noshort +comments", OUTSIDE_NAME)?;
            ensure!(output.stdout.contains("SERVFAIL"), "{output}");
            Ok(())
        })?;
        // The first queries must succeed, whether or not the agent has removed Docker's new rules.
        self.resolve_names()?;
        self.check()
    }

    fn survive_a_restart_of_the_agent(&self) -> Result<()> {
        let node = self.plain.node;
        node.stop_agent(Signal::SIGTERM)?;
        let refused = self.queries_are_refused();
        node.start_agent()?;
        refused?;
        until("DNS after the agent's start", DEFAULT_TIMEOUT, || {
            self.resolve_names().map(Some)
        })?;
        until("the tasks after the agent's start", DEFAULT_TIMEOUT, || {
            self.check().map(Some)
        })?;
        Ok(())
    }
}

/// `docker_rules` is a name in the rules of Docker's resolver with the cluster's firewall backend.
pub fn only_tasks_with_a_firewall_are_tracked(cluster: &Cluster, docker_rules: &str) -> Result<()> {
    let manager = cluster.node(1);
    manager.docker_ok(&["network", "create", "--driver", "overlay", NETWORK])?;
    let tasks = Tasks {
        plain: Task::create(cluster, "plain", &[])?,
        custom: Task::create(cluster, "custom", &["--dns", "127.0.0.1"])?,
        guarded: Task::create(cluster, "guarded", &["--cap-add", "NET_ADMIN"])?,
        shared: Task::create(cluster, "shared", &[])?,
    };
    let record = format!("--host-record={OUTSIDE_NAME},{OUTSIDE_ADDRESS}");
    let dnsmasq = [
        "dnsmasq",
        "--no-daemon",
        "--conf-file=/dev/null",
        "--no-resolv",
        "--no-hosts",
        &record,
    ];
    let custom = &tasks.custom;
    let server = custom
        .node
        .start_program(&[&["nsenter", &custom.enter][..], &dnsmasq].concat())?;
    until("the task's name server", DEFAULT_TIMEOUT, || {
        custom.resolves(OUTSIDE_NAME, OUTSIDE_ADDRESS).map(Some)
    })?;
    tasks.shared.wait_until_without_nat()?;
    let vip = tasks.plain.vip;
    let own_rule = format!("iptables -w -t nat -A OUTPUT -d {vip} -p tcp --dport 81 -j DNAT --to {vip}:80");
    tasks.guarded.sh(&own_rule)?.ok()?;
    tasks.shared.sh(&own_rule)?.ok()?;

    tasks.check()?;
    tasks.survive_a_restart_of_docker()?;
    tasks.survive_a_restart_of_the_agent()?;
    let rules = tasks.guarded.rules()?;
    ensure!(
        rules.contains(docker_rules) && rules.contains("dnat to 127.0.0.11:61053"),
        "{rules}"
    );

    drop(server);
    swarm::remove(cluster, &["plain", "custom", "guarded", "shared"])?;
    manager.docker_ok(&["network", "rm", NETWORK]).map(drop)
}
