//! Applies an administrator's firewall rules, routing rules and IPsec policies to a node of Swarm and to one
//! of Skep. Compares who then reaches whom, and from which address. `host_configurations/table.rs` has the
//! rows, and `host_configurations/direct_paths.rs` repeats some of them with direct paths on.
//! Docker's routing mesh needs IPVS, so `host_configurations/dockers_mesh.rs` checks it in a separate test.
//!
//! Each side has two nodes with one task each. The client plays the LAN, the internet, the cloud's metadata
//! service and the far end of a VPN.
//!
//! Skep also runs the rows with Docker's nftables backend. Docker refuses Swarm mode there, so Swarm on
//! iptables is the reference for both.

mod direct_paths;
mod dockers_mesh;
mod table;

use std::panic::resume_unwind;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::client::replies;
use skep_tests::suite::{self, Test, slow};
use skep_tests::{Cluster, Engine, Node, docker_nftables, swarm, systemd_resolved, until};

use self::table::{Outcome, Probe, ROWS, Row};
use super::{build_images, concurrently};

pub const TESTS: &[Test<()>] = &[slow("host_configurations", compare)];
/// These tests need IPVS in the kernel.
pub const DOCKERS_MESH_TESTS: &[Test<()>] =
    &[slow("host_configurations_of_dockers_mesh", dockers_mesh::check)];

/// The time for one outcome.
const TIMEOUT: Duration = Duration::from_secs(45);
const OVERLAY_SUBNET: &str = "10.90.0.0/24";
const HOSTS: &str = "192.0.2.77 host.example";

/// The client connects from the internet's address when it dials the first node's second address.
const CLIENT_SETUP: &str = "ip address add 169.254.169.254/32 dev lo
    ip address add 2001:db8:99::1/128 dev lo
    ip address add 2001:db8:50::250/64 dev eth0 nodad
    ip route add 192.168.50.101 dev eth0 src 203.0.113.1
    ip link add vpn up type vxlan id 9 remote 192.168.50.1 local 192.168.50.250 dstport 8472
    ip address add 100.64.0.250/24 dev vpn
    ip address add 2001:db8:64::250/64 dev vpn nodad";

/// Gives the first node second addresses, and a VPN. No rule uses the VPN's routing table yet.
const NODE_SETUP: &str = "ip address add 192.168.50.101/24 dev eth0
    ip address add 192.168.50.102/24 dev eth0
    ip address add 2001:db8:50::1/64 dev eth0 nodad
    ip address add 2001:db8:50::101/64 dev eth0 nodad preferred_lft 0
    ip -6 route add default via 2001:db8:50::250
    ip link add vpn up type vxlan id 9 remote 192.168.50.250 local 192.168.50.1 dstport 8472
    ip address add 100.64.0.1/24 dev vpn
    ip address add 2001:db8:64::1/64 dev vpn nodad
    ip route add default via 100.64.0.250 table 52
    ip route add throw 192.168.50.0/24 table 52
    ip -6 route add default via 2001:db8:64::250 table 52";

/// Creates `DOCKER-USER`, which the rows need. A host keeps that chain when Docker changes to nftables.
const LEFT_BY_IPTABLES: &str = "iptables -N DOCKER-USER; iptables -I FORWARD -j DOCKER-USER";

/// Prints what Skep may add for a row, and must remove afterwards.
const ROUTING: &str = "ip rule; ip -6 rule; ip route show table all | grep 'table 29547' || true";

struct Side<'a> {
    cluster: &'a Cluster,
    is_skep: bool,
    /// The container of the first node's task.
    task: String,
    /// The overlay addresses of the two tasks.
    addresses: [String; 2],
    /// See [`Row::apply`].
    subnet: String,
}

fn compare(_: &()) -> Result<()> {
    build_images()?;
    let run_skep = || {
        std::thread::scope(|scope| {
            let nftables = scope.spawn(run_rows_with_nftables);
            let iptables = run_rows("hostsb", Engine::System, true);
            let nftables = nftables.join().unwrap_or_else(|panic| resume_unwind(panic));
            Ok([iptables?, nftables?].concat())
        })
    };
    let (swarm, skep) = concurrently(|| run_rows("hostsa", Engine::System, false), run_skep)?;
    let failures = [swarm, skep].concat();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn run_rows_with_nftables() -> Result<Vec<String>> {
    if !Engine::Docker29.cli().exists() {
        suite::skip(
            "host_configurations with nftables",
            "the docker CLI 29 is missing",
        )?;
        return Ok(Vec::new());
    }
    run_rows("hostsc", Engine::Docker29, true).context("with nftables")
}

/// Returns a message for each row that fails. If a row fails in Swarm, the table is wrong.
fn run_rows(label: &str, engine: Engine, is_skep: bool) -> Result<Vec<String>> {
    let builder = Cluster::builder(label).nodes(2).engine(engine);
    let builder = if is_skep { builder } else { builder.without_agent() };
    let cluster = builder.build()?;
    println!("{}", cluster.summary());
    if engine == Engine::Docker29 {
        cluster.nodes.iter().try_for_each(docker_nftables::add_rules)?;
        cluster.node(1).exec(&["sh", "-ec", LEFT_BY_IPTABLES])?.ok()?;
    }
    let side = Side::deploy(&cluster, is_skep, is_skep)?;
    let _server = cluster.client.start(&["serve", "--address", "::"])?;
    let _resolved = systemd_resolved::start(side.node(), "DNSStubListenerExtra=172.17.0.1", HOSTS)?;
    let _node_server = side.node().start_testbox(&["serve", "--port", "8078"])?;
    let name = match (is_skep, engine) {
        (false, _) => "Swarm",
        (true, Engine::Docker29) => "Skep with nftables",
        (true, _) => "Skep",
    };
    let mut failures = Vec::new();
    for row in ROWS {
        let failure = side.run(row).with_context(|| row.name)?;
        println!(
            "    {name}, {}: {}",
            row.name,
            failure.as_deref().unwrap_or("as expected")
        );
        failures.extend(failure.map(|failure| format!("{name}, {}: {failure}", row.name)));
    }
    if is_skep && engine == Engine::System {
        failures.extend(direct_paths::run(&side).context("with direct paths")?);
    }
    Ok(failures)
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

impl<'a> Side<'a> {
    fn deploy(cluster: &'a Cluster, is_skep: bool, has_mesh: bool) -> Result<Self> {
        cluster.client.exec(&["sh", "-ec", CLIENT_SETUP])?.ok()?;
        let node = cluster.node(1);
        node.exec(&["sh", "-ec", NODE_SETUP])?.ok()?;
        swarm::form_with_managers(cluster, 1)?;
        let ipv6 = if is_skep { "--subnet fd00:90::/64" } else { "" };
        let far_port = if has_mesh {
            "--publish 8080:80"
        } else {
            "--endpoint-mode dnsrr"
        };
        node.docker_ok(&words(&format!(
            "network create --driver overlay --subnet {OVERLAY_SUBNET} {ipv6} apps"
        )))?;
        let start = |name: &str, number: usize, ports: &str| -> Result<(String, String)> {
            let options =
                format!("--no-resolve-image --network apps --constraint node.hostname==node{number} {ports}");
            let task = swarm::create(cluster, name, &words(&options), "1/1")?.remove(0);
            let inspect = [
                "inspect",
                "--format",
                "{{.NetworkSettings.Networks.apps.IPAddress}}",
                &task.id,
            ];
            let address = cluster.node(number).docker_ok(&inspect)?;
            Ok((task.id, address))
        };
        let host_port = "--endpoint-mode dnsrr --publish mode=host,published=8081,target=80 \
                         --publish mode=host,published=8081,target=80,protocol=udp";
        let (task, near) = start("near", 1, host_port)?;
        let (_, far) = start("far", 2, far_port)?;
        let machine =
            format!("ip address add {near}/32 dev lo; ip route add 192.168.50.102 dev eth0 src {near}");
        cluster.client.exec(&["sh", "-ec", &machine])?.ok()?;
        let format = "{{(index .IPAM.Config 0).Subnet}}";
        let subnet = node.docker_ok(&["network", "inspect", "--format", format, "docker_gwbridge"])?;
        Ok(Self {
            cluster,
            is_skep,
            task,
            addresses: [near, far],
            subnet,
        })
    }

    fn node(&self) -> &Node {
        self.cluster.node(1)
    }

    fn sh(&self, script: &str) -> Result<String> {
        let script = format!("SUBNET={}\n{script}", self.subnet);
        self.node().exec(&["sh", "-ec", &script])?.ok()
    }

    /// Returns a message if an outcome is not as expected. An error means that later rows cannot run.
    fn run(&self, row: &Row) -> Result<Option<String>> {
        let probes = row
            .expected
            .iter()
            .filter(|(probe, _)| self.is_skep || probe.runs_in_swarm());
        for (probe, _) in probes.clone() {
            self.expect(*probe, probe.baseline())
                .context("before the change")?;
        }
        self.with_row(row, || {
            for (probe, outcome) in probes {
                match self.is_skep {
                    true => self.expect(*probe, row.in_skep(*probe, *outcome))?,
                    false => self.expect(*probe, *outcome)?,
                }
            }
            self.run_without_agent(row)
        })
    }

    /// Applies the row, runs `check`, and undoes the row. Returns a message if `check` fails.
    fn with_row(&self, row: &Row, check: impl FnOnce() -> Result<()>) -> Result<Option<String>> {
        let routing = self.sh(ROUTING)?;
        let has_options = self.is_skep && !row.agent_options.is_empty();
        if has_options {
            self.restart_agent(row.agent_options)?;
        }
        // Engines before 28 end the chain with RETURN, so appended rules would have no effect.
        self.sh("iptables -F DOCKER-USER")?;
        self.sh(row.apply)?;
        let failure = match check() {
            Ok(()) => None,
            Err(error) => Some(format!(
                "{error:#}\n{}",
                self.sh(&format!(
                    "iptables -v -S; ip6tables -S; nft list table ip skep_user 2>&1 || true; {ROUTING}"
                ))?
            )),
        };
        self.sh(row.undo)?;
        if has_options {
            self.restart_agent(&[])?;
        }
        until("the earlier routing", TIMEOUT, || {
            let now = self.sh(ROUTING)?;
            ensure!(now == routing, "{now}");
            Ok(Some(()))
        })?;
        Ok(failure)
    }

    fn run_without_agent(&self, row: &Row) -> Result<()> {
        let Some((script, expected)) = row.without_agent else {
            return Ok(());
        };
        if self.is_skep {
            self.node().stop_agent(Signal::SIGTERM)?;
        }
        let mut probes = expected
            .iter()
            .filter(|(probe, _)| self.is_skep || probe.runs_in_swarm());
        let checked = self
            .sh(script)
            .and_then(|_| probes.try_for_each(|(probe, outcome)| self.expect(*probe, *outcome)));
        if self.is_skep {
            self.node().start_agent()?;
            self.wait_for_network()?;
        }
        checked.context("without the agent")
    }

    fn restart_agent(&self, options: &[&str]) -> Result<()> {
        self.node().set_agent_options(options)?;
        self.node().restart_agent()?;
        self.wait_for_network()
    }

    /// Waits until a new agent has read the firewall. Until then, the old agent's rules apply, so a probe can
    /// succeed although the new agent has not seen the row's rules.
    fn wait_for_network(&self) -> Result<()> {
        until("the agent's network", TIMEOUT, || {
            let drops = self.node().skep(&["net", "drops"])?;
            ensure!(drops.contains("REASON") || drops.contains("no packet"), "{drops}");
            Ok(Some(()))
        })?;
        Ok(())
    }

    fn expect(&self, probe: Probe, outcome: Outcome) -> Result<()> {
        self.expect_within(TIMEOUT, probe, outcome)
    }

    fn expect_within(&self, timeout: Duration, probe: Probe, outcome: Outcome) -> Result<()> {
        let expected = match outcome {
            Outcome::SeenAs(address) => address,
            Outcome::SeenAsTask => self.addresses[0].as_str(),
            Outcome::Answered => "answered",
            Outcome::Refused => "refused",
            Outcome::Dropped => "timeout",
        };
        let waited = until(&format!("{probe:?} with the outcome {expected}"), timeout, || {
            let seen = self.observe(probe)?;
            ensure!(seen == expected, "{seen}");
            Ok(Some(()))
        });
        waited.map(drop)
    }

    fn query_systemd_resolved(&self) -> Result<String> {
        let query = [
            "exec",
            &self.task,
            "busybox",
            "nslookup",
            "-type=a",
            "host.example",
            "172.17.0.1",
        ];
        let output = self.node().engine(&query)?;
        match output.stdout.contains("192.0.2.77") {
            true => Ok("answered".to_string()),
            false => Ok(output.to_string()),
        }
    }

    /// Returns the client address that the server saw, or the kind of error.
    fn observe(&self, probe: Probe) -> Result<String> {
        let address = match probe {
            Probe::TaskToInternet => "203.0.113.1",
            Probe::TaskToInternetV6 => "[2001:db8:99::1]",
            Probe::TaskToMetadata => "169.254.169.254",
            Probe::TaskToOtherNodesTask => self.addresses[1].as_str(),
            Probe::TaskToSystemdResolved => return self.query_systemd_resolved(),
            Probe::NodeToHostPort => "127.0.0.1:8081",
            Probe::NodeToMachine => self.addresses[0].as_str(),
            Probe::MachineToNode => "192.168.50.102:8078",
            Probe::LanToOtherPort | Probe::LanToOtherUdpPort => "192.168.50.1:8079",
            Probe::LanToHostPort | Probe::TaskToHostPort => "192.168.50.1:8081",
            Probe::InternetToHostPort => "192.168.50.101:8081",
            Probe::InternetToMeshPort => "192.168.50.101:8080",
            Probe::LanToMeshPort | Probe::TaskToMeshPort => "192.168.50.1:8080",
            Probe::NodeToMeshPort => "127.0.0.1:8080",
        };
        let url = format!("http://{address}/");
        let get = match probe {
            Probe::LanToOtherUdpPort => ["udp", address, "--timeout-ms", "2000"],
            _ => ["get", &url, "--timeout-ms", "2000"],
        };
        let output = match probe {
            Probe::LanToHostPort
            | Probe::LanToMeshPort
            | Probe::LanToOtherPort
            | Probe::LanToOtherUdpPort
            | Probe::MachineToNode
            | Probe::InternetToHostPort
            | Probe::InternetToMeshPort => self.cluster.client.testbox(&get)?,
            Probe::NodeToMeshPort | Probe::NodeToHostPort | Probe::NodeToMachine => {
                self.node().testbox(&get)?
            }
            _ => self
                .node()
                .engine(&[&["exec", &self.task, "skep-testbox"][..], &get].concat())?,
        };
        let reply = replies(&output)?.pop().context("no request was made")?;
        match reply.ok {
            true => Ok(reply.server_info()?.client),
            false => Ok(reply.error),
        }
    }
}
