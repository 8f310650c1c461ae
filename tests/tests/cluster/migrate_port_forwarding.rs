//! Tests how hosts forward published ports during a migration. The first node is a Skep swarm. The other two
//! are a real Docker swarm, and their agents run in forwarding-only mode. Docker's routing mesh needs IPVS,
//! so a port in host mode stands in for it.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use skep_tests::client::{Background, count_by_host, replies};
use skep_tests::cluster::agent_binary;
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, Output, ServerInfo, SessionKind, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<()>] = &[slow("hosts_forward_ports", hosts_forward_ports)];

/// Moves from Docker Swarm to Skep during the test. Both swarms publish it from the start.
const MIGRATING_PORT: u16 = 8080;
/// Ports in host mode, one in each swarm.
const DOCKER_PORT: u16 = 8081;
const SKEP_PORT: u16 = 8082;
/// A second address of the client, which no rule allows.
const BLOCKED_CLIENT: Ipv4Addr = Ipv4Addr::new(192, 168, 50, 249);
const SERVICE: &str = "docker service create --quiet --detach --no-resolve-image --mode global --hostname 'old-{{.Node.Hostname}}' \
    --stop-grace-period 0s";

struct Fixture {
    /// The agents of the hosts in Swarm mode, which end before the cluster.
    agents: Vec<Background>,
    cluster: Cluster,
}

fn hosts_forward_ports(_: &()) -> Result<()> {
    let mut fixture = Fixture::build()?;
    fixture.plan_lists_firewall_rules().context("DOCKER-USER")?;
    fixture
        .skep_host_forwards_to_docker()
        .context("from Skep to Docker Swarm")?;
    fixture.a_dead_host_is_skipped().context("a dead host")?;
    fixture.the_port_moves().context("the change of sides")?;
    fixture
        .docker_host_forwards_to_skep()
        .context("from Docker Swarm to Skep")?;
    fixture
        .blocked_client_is_refused()
        .context("a client that is not allowed")?;
    fixture
        .rules_are_restored()
        .context("after a loss of all rules")?;
    fixture.nothing_is_left().context("the end")
}

/// In these scripts, `docker` reaches the node's Engine.
fn sh(node: &Node, script: &str) -> Result<String> {
    node.exec(&["sh", "-ec", script])?.ok()
}

fn publish(port: u16, mode: &str) -> Vec<String> {
    let option = |protocol| format!("--publish=published={port},target=80,protocol={protocol},mode={mode}");
    ["tcp", "udp"].map(option).to_vec()
}

/// The harness would wait for the API, which an agent in forwarding-only mode does not serve.
fn start_agent(node: &Node) -> Result<Background> {
    let skep = agent_binary()?;
    let log = node.log("agent");
    let script = format!("exec {} agent >>{} 2>&1", skep.display(), log.display());
    node.start_program(&["sh", "-c", &script])
}

/// Sends a request as `skep migrate run` does, and returns the response.
fn order(node: &Node, order: &Value) -> Result<Value> {
    let output = sh(
        node,
        &format!("echo '{order}' | {} migrate serve", agent_binary()?.display()),
    )?;
    let (_, response) = output.split_once(": ").with_context(|| output.clone())?;
    serde_json::from_str::<Result<Value, String>>(response)?.map_err(anyhow::Error::msg)
}

fn server_info(output: &Output) -> Result<ServerInfo> {
    replies(output)?
        .first()
        .context("no request was made")?
        .server_info()
}

/// The commands of the test client for one TCP request and one datagram.
fn requests(address: Ipv4Addr, port: u16) -> [[String; 2]; 2] {
    [
        ["get".to_string(), format!("http://{address}:{port}/")],
        ["udp".to_string(), format!("{address}:{port}")],
    ]
}

impl Fixture {
    fn build() -> Result<Fixture> {
        let cluster = Cluster::builder("passing").nodes(3).build()?;
        let [one, two, three] = [1, 2, 3].map(|number| cluster.node(number));
        let client = cluster.client.address();
        one.docker_ok(&["swarm", "init", "--advertise-addr", &one.address().to_string()])?;
        let mut options = [publish(MIGRATING_PORT, "ingress"), publish(SKEP_PORT, "host")].concat();
        options.extend([
            "--hostname=new".to_string(),
            format!("--label=skep.ingress.allow={client}"),
        ]);
        swarm::create(
            &cluster,
            "new",
            &Vec::from_iter(options.iter().map(String::as_str)),
            "1/1",
        )?;
        for node in [two, three] {
            node.stop_agent(Signal::SIGTERM)?;
            sh(
                node,
                r#"sed -i 's/"live-restore": true/"live-restore": false/' /etc/docker/daemon.json"#,
            )?;
            node.restart_dockerd()?;
            sh(
                node,
                &format!("iptables -I DOCKER-USER -i eth0 ! -s {client} -j DROP"),
            )?;
        }
        sh(
            two,
            &format!("docker swarm init --advertise-addr {}", two.address()),
        )?;
        let token = sh(two, "docker swarm join-token --quiet worker")?;
        sh(
            three,
            &format!("docker swarm join --token {token} {}", two.address()),
        )?;
        // Docker binds only one published port for each port of a task.
        for (name, port) in [("old", MIGRATING_PORT), ("other", DOCKER_PORT)] {
            let ports = publish(port, "host").join(" ");
            sh(two, &format!("{SERVICE} --name {name} {ports} skep-test"))?;
        }
        let agents = vec![start_agent(two)?, start_agent(three)?];
        let fixture = Fixture { agents, cluster };
        for number in [2, 3] {
            fixture.wait_for(number, MIGRATING_PORT, "old-", client)?;
            fixture.wait_for(number, DOCKER_PORT, "old-", client)?;
        }
        Ok(fixture)
    }

    fn address(&self, number: usize) -> Ipv4Addr {
        self.cluster.node(number).address()
    }

    /// Gives these hosts the table in which the hosts `serving` serve the moving port. Returns their
    /// warnings.
    fn set(&self, numbers: &[usize], serving: &[usize]) -> Result<Vec<Value>> {
        let addresses =
            |numbers: &[usize]| Vec::from_iter(numbers.iter().map(|number| self.address(*number)));
        let hosts = addresses(&[1, 2, 3]);
        let allowed = format!("{}/32", self.cluster.client.address());
        let mut ports = Vec::new();
        for (number, to) in [
            (MIGRATING_PORT, serving),
            (DOCKER_PORT, &[2, 3][..]),
            (SKEP_PORT, &[1][..]),
        ] {
            ports.extend(["tcp", "udp"].map(|protocol| {
                json!({"protocol": protocol, "number": number, "from": hosts, "to": addresses(to), "allowed": [allowed], "needs_address": number != MIGRATING_PORT})
            }));
        }
        let mut warnings = Vec::new();
        for &number in numbers {
            let table = json!({"hosts": hosts, "ports": ports, "steered_from": "", "in_skep": {}});
            let pass = json!({"ForwardPorts": {"table": table, "own": self.address(number)}});
            let response = order(self.cluster.node(number), &pass)?;
            warnings.extend(response.as_array().context("no list")?.iter().cloned());
        }
        Ok(warnings)
    }

    /// Waits until the client's requests to a port of the node reach a task whose host name begins with
    /// `task`, and that task sees `source`. Returns the host name.
    fn wait_for(&self, number: usize, port: u16, task: &str, source: Ipv4Addr) -> Result<String> {
        let (name, _) = until(&format!("port {port} of node {number}"), DEFAULT_TIMEOUT, || {
            let mut name = String::new();
            for [kind, to] in requests(self.address(number), port) {
                let seen =
                    server_info(
                        &self
                            .cluster
                            .client
                            .testbox(&[&kind, &to, "--timeout-ms", "1000"])?,
                    )?;
                ensure!(
                    seen.hostname.starts_with(task) && seen.client == source.to_string(),
                    "{kind}: {seen:?}"
                );
                name = seen.hostname;
            }
            Ok(Some(name))
        })?;
        Ok(name)
    }

    /// The node's processes reach the port on the loopback and on the node's address.
    fn serves_local_processes(&self, number: usize, port: u16, task: &str) -> Result<()> {
        let addresses = [Ipv4Addr::LOCALHOST, self.address(number)];
        for [kind, to] in addresses.into_iter().flat_map(|address| requests(address, port)) {
            let seen = server_info(&self.cluster.node(number).testbox(&[&kind, &to])?)
                .with_context(|| format!("{kind} {to}"))?;
            ensure!(seen.hostname.starts_with(task), "{kind} {to}: {seen:?}");
        }
        Ok(())
    }

    fn plan_lists_firewall_rules(&self) -> Result<()> {
        let plan = |options: &[&str]| {
            let command = ["migrate", "plan", "/var/lib/docker/swarm", "--with-unconfirmed"];
            self.cluster.node(2).skep(&[&command, options].concat())
        };
        let unresolved = plan(&[])?;
        ensure!(
            unresolved.contains("-A DOCKER-USER ! -s") && unresolved.contains("old: pass --allow"),
            "{unresolved}"
        );
        let resolved = plan(&["--allow", "10.0.0.0/8"])?;
        ensure!(
            resolved.contains("skep.ingress.allow=10.0.0.0/8\n") && !resolved.contains("UNRESOLVED"),
            "{resolved}"
        );
        Ok(())
    }

    /// The rules in `DOCKER-USER` do not allow the first node's address.
    fn skep_host_forwards_to_docker(&self) -> Result<()> {
        self.set(&[2, 3, 1], &[2, 3])?;
        self.wait_for(1, MIGRATING_PORT, "old-", self.address(1))?;
        self.wait_for(1, DOCKER_PORT, "old-", self.cluster.client.address())?;
        self.serves_local_processes(1, MIGRATING_PORT, "old-")?;
        self.serves_local_processes(1, DOCKER_PORT, "old-")
    }

    fn a_dead_host_is_skipped(&self) -> Result<()> {
        let task = self.wait_for(1, MIGRATING_PORT, "old-", self.address(1))?;
        let (dead, other) = if task.ends_with('2') {
            (2, "old-node3")
        } else {
            (3, "old-node2")
        };
        // Only the first node misses the host, so Docker Swarm keeps its tasks.
        let rule = format!("PREROUTING -t raw -s {} -j DROP", self.address(1));
        sh(self.cluster.node(dead), &format!("iptables -I {rule}"))?;
        self.wait_for(1, MIGRATING_PORT, other, self.address(1))?;
        sh(self.cluster.node(dead), &format!("iptables -D {rule}"))?;
        self.wait_for(1, MIGRATING_PORT, &task, self.address(1)).map(drop)
    }

    fn the_port_moves(&self) -> Result<()> {
        let client = &self.cluster.client;
        let pause = Duration::from_millis(50);
        let mut sessions = Vec::new();
        // During the switch, the first and the second node forward the port to each other.
        for (number, kind) in [
            (1, SessionKind::Echo),
            (2, SessionKind::Echo),
            (2, SessionKind::Udp),
        ] {
            let address = format!("{}:{MIGRATING_PORT}", self.address(number));
            sessions.push(client.start_sessions(&address, kind, 1, DEFAULT_TIMEOUT * 10, pause)?);
        }
        let url = |number: usize| format!("http://{}:{MIGRATING_PORT}/", self.address(number));
        let loads = [1, 2, 3].map(|number| client.start_get(&url(number), 100_000, pause, DEFAULT_TIMEOUT));
        self.set(&[2, 3], &[1])?;
        self.wait_for(1, MIGRATING_PORT, "old-", self.address(1))?;
        let through_second = server_info(&client.testbox(&["get", &url(2)])?)?;
        ensure!(through_second.hostname == "new", "{through_second:?}");
        self.set(&[1], &[1])?;
        self.wait_for(1, MIGRATING_PORT, "new", client.address())?;
        for load in loads {
            count_by_host(&load?.stop()?).context("requests during the change")?;
        }
        for sessions in sessions {
            let session = sessions.stop()?.remove(0);
            let has_moved = session.changed > 0;
            ensure!(session.ok && session.task.starts_with("old-"), "{session:?}");
            ensure!(has_moved == (session.kind == SessionKind::Udp), "{session:?}");
        }
        Ok(())
    }

    /// The service's allow list does not have the second node's address.
    fn docker_host_forwards_to_skep(&self) -> Result<()> {
        self.wait_for(2, MIGRATING_PORT, "new", self.address(2))?;
        self.wait_for(2, SKEP_PORT, "new", self.cluster.client.address())?;
        self.serves_local_processes(2, MIGRATING_PORT, "new")
    }

    fn blocked_client_is_refused(&self) -> Result<()> {
        let client = &self.cluster.client;
        client
            .exec(&[
                "ip",
                "address",
                "add",
                &format!("{BLOCKED_CLIENT}/24"),
                "dev",
                "eth0",
            ])?
            .ok()?;
        let route = |verb: &str, number: usize| {
            let command = format!(
                "ip route {verb} {}/32 dev eth0 src {BLOCKED_CLIENT}",
                self.address(number)
            );
            client.exec(&["sh", "-c", &command])?.ok()
        };
        for (number, port) in [(1, DOCKER_PORT), (2, MIGRATING_PORT)] {
            route("add", number)?;
            for [kind, to] in requests(self.address(number), port) {
                let replies = replies(&client.testbox(&[&kind, &to, "--timeout-ms", "300"])?)?;
                ensure!(replies[0].error == "timeout", "{kind} {to}: {replies:?}");
            }
            route("delete", number)?;
        }
        Ok(())
    }

    /// Does to the second node what a reboot would do. Then its switch drops foreign addresses, as clouds do.
    fn rules_are_restored(&mut self) -> Result<()> {
        drop(self.agents.remove(0));
        let node = self.cluster.node(2);
        sh(
            node,
            "nft delete table ip skep_migration; ip rule flush priority 97; iptables -F DOCKER-USER; iptables -A DOCKER-USER -i eth0 -j DROP",
        )?;
        node.filter_sources(true)?;
        self.agents.push(start_agent(node)?);
        self.wait_for(2, MIGRATING_PORT, "new", self.address(2))?;
        let warnings = Value::from(self.set(&[2], &[1])?).to_string();
        ensure!(warnings.contains("port 8082/tcp is not passed on"), "{warnings}");
        let replies = self
            .cluster
            .client
            .get(&format!("http://{}:{SKEP_PORT}/", self.address(2)), 1)?;
        ensure!(replies[0].error == "refused", "{replies:?}");
        node.filter_sources(false)
    }

    /// Ends the forwarding with an agent, without one, and by a purge. The third node also shows that
    /// forwarding-only mode ends with Swarm mode.
    fn nothing_is_left(&mut self) -> Result<()> {
        drop(self.agents.pop());
        let three = self.cluster.node(3);
        until("the migration-only mode", DEFAULT_TIMEOUT, || {
            Ok((!three.docker(&["info"])?.success()).then_some(()))
        })?;
        sh(three, "docker swarm leave")?;
        until("the full agent", DEFAULT_TIMEOUT, || {
            Ok(three.docker(&["info"])?.success().then_some(()))
        })?;
        self.agents.clear();
        for number in [1, 3] {
            order(self.cluster.node(number), &json!("StopForwarding"))?;
        }
        // These are the commands of `apt remove` and `apt purge`.
        self.cluster.node(2).skep(&["uninstall", "--keep"])?;
        sh(self.cluster.node(2), "/var/lib/skep/uninstall/skep uninstall")?;
        for node in &self.cluster.nodes {
            let left = sh(
                node,
                "nft list tables; iptables -S; ip rule; ip route show table all; ls /var/lib/skep/network",
            )?;
            for word in ["skep_migration", "forwarding.json", "skep-migrate", "proto 115"] {
                ensure!(!left.contains(word), "{}: {left}", node.name());
            }
        }
        Ok(())
    }
}
