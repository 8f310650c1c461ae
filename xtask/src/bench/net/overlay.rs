//! Builds a two-node Docker swarm and a two-node Skep swarm for `bench net`, with the services, networks and
//! ports to measure.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::client::Background;
use skep_tests::flows::{FlowStream, is_watched};
use skep_tests::{Cluster, Node, swarm, until};

use super::nic::Nic;
use super::runner::{ANY, NORMAL_PRIORITY, NetworkPath, ONE_THREAD_OFFSET, PORT, Testbox, serve};
use super::skep_only::{self, Measurement};
use super::wireguard;

const TIMEOUT: Duration = Duration::from_secs(60);
/// A port's packets go direct only a minute after its tasks have changed.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(150);
const PUBLISHED_PORT: u16 = 8080;
const FORWARDED_PORT: u16 = 8081;
/// The published port whose traffic keeps a direct path open.
const KEEPALIVE_PORT: u16 = 8079;
/// The container whose port `docker run` publishes.
const PLAIN_CONTAINER: &str = "plain";
const PREFIX_V6: &str = "2001:db8:50::";

/// An overlay network and the text prefix of its addresses.
#[derive(Clone, Copy)]
pub struct Network {
    name: &'static str,
    prefix: &'static str,
}

pub const UNENCRYPTED: Network = Network {
    name: "open",
    prefix: "10.90.0.",
};
pub const ENCRYPTED: Network = Network {
    name: "safe",
    prefix: "10.91.0.",
};

pub struct Overlay {
    cluster: Cluster,
    testbox: Testbox,
}

impl Overlay {
    /// Starts dockerd's own Swarm mode, and publishes a port with `docker run`. Uses no VIPs, because the
    /// kernel may lack IPVS.
    pub fn swarm(testbox: &Testbox) -> Result<Self> {
        let overlay = Self::form(
            Cluster::builder("peer").nodes(2).without_agent().build()?,
            testbox,
        )?;
        overlay.network(UNENCRYPTED, &["--attachable"])?;
        let options = ["--endpoint-mode", "dnsrr", "--network", UNENCRYPTED.name];
        for (name, node) in [("client", 1), ("near", 1), ("far", 2)] {
            overlay.create_service(name, node, &options)?;
        }
        let second = overlay.cluster.node(2);
        let container = run_published(second, PUBLISHED_PORT, &["--name", PLAIN_CONTAINER])?;
        overlay.serve(second, &container)?;
        Ok(overlay)
    }

    pub fn skep(binary: PathBuf, testbox: &Testbox) -> Result<Self> {
        let overlay = Self::form(Cluster::builder("bench").nodes(2).agent(binary).build()?, testbox)?;
        overlay.network(UNENCRYPTED, &[])?;
        overlay.network(ENCRYPTED, &["--opt", "encrypted"])?;
        let networks = ["--network", UNENCRYPTED.name, "--network", ENCRYPTED.name];
        // Each path gets its own server. The kernel delays a client that reuses a source port with other TCP
        // timestamps, as it would over another path.
        for (name, node) in [
            ("client", 1),
            ("near", 1),
            ("far", 2),
            ("near-vip", 1),
            ("far-vip", 2),
        ] {
            overlay.create_service(name, node, &networks)?;
        }
        for (name, port) in [("here", PUBLISHED_PORT), ("elsewhere", FORWARDED_PORT)] {
            overlay.create_service(name, 2, &publish_options(port).each_ref().map(String::as_str))?;
        }
        Ok(overlay)
    }

    /// Starts Skep with a rule in the entry node's `DOCKER-USER`, so that new connections pass its firewall.
    pub fn skep_with_rule(binary: PathBuf, testbox: &Testbox) -> Result<Self> {
        let overlay = Self::form(Cluster::builder("rule").nodes(2).agent(binary).build()?, testbox)?;
        let publish = publish_options(FORWARDED_PORT);
        overlay.create_service("elsewhere", 2, &publish.each_ref().map(String::as_str))?;
        let first = overlay.cluster.node(1);
        let rule = "iptables -I DOCKER-USER -s 203.0.113.1 -j DROP";
        first.exec(&["sh", "-c", rule])?.ok()?;
        until("the routing mesh passes the firewall", TIMEOUT, || {
            first.exec(&["nft", "list table ip skep_user"])?.ok().map(Some)
        })?;
        Ok(overlay)
    }

    /// Starts Skep with direct paths. An idle path closes, so a little traffic runs in the background, until
    /// the second result is dropped.
    pub fn skep_direct(binary: PathBuf, testbox: &Testbox) -> Result<(Self, Background)> {
        let overlay = Self::form(
            Cluster::builder("direct").nodes(2).agent(binary).build()?,
            testbox,
        )?;
        let first = overlay.cluster.node(1);
        first.skep(&["net", "direct", "on"])?;
        // This service starts before `keepalive`, so its port is settled when the mesh's path opens.
        let publish = publish_options(FORWARDED_PORT);
        overlay.create_service("elsewhere", 2, &publish.each_ref().map(String::as_str))?;
        overlay.network(UNENCRYPTED, &[])?;
        let options = ["--network", UNENCRYPTED.name];
        overlay.create_service("client", 1, &options)?;
        overlay.create_service("far", 2, &options)?;
        let publish = format!("--publish={KEEPALIVE_PORT}:80");
        overlay.create_service("keepalive", 2, &[publish.as_str()])?;
        let connect =
            |to: String| format!("while sleep 1; do busybox nc {to} </dev/null >/dev/null 2>&1; done");
        let script = connect(format!("{} 1", overlay.address("far", UNENCRYPTED)?));
        let (_, client) = overlay.task("client")?;
        first
            .engine(&["exec", "--detach", &client, "sh", "-c", &script])?
            .ok()?;
        let script = connect(format!("{} {KEEPALIVE_PORT}", first.address()));
        let keepalive = overlay.cluster.client.start_program(&["sh", "-c", &script])?;
        overlay.wait_until_direct("IPv4")?;
        Ok((overlay, keepalive))
    }

    /// Waits until both nodes send this kind of traffic without VXLAN.
    pub fn wait_until_direct(&self, traffic: &str) -> Result<()> {
        until(&format!("direct paths for {traffic}"), DIRECT_TIMEOUT, || {
            let status = self.cluster.node(1).skep(&["net", "direct", "status"])?;
            let rows = status
                .lines()
                .filter(|row| row.contains(traffic) && !row.contains("VXLAN"));
            ensure!(rows.count() == 2, "{status}");
            Ok(Some(()))
        })?;
        Ok(())
    }

    fn form(cluster: Cluster, testbox: &Testbox) -> Result<Self> {
        swarm::form_with_managers(&cluster, 1)?;
        Ok(Self {
            cluster,
            testbox: testbox.clone(),
        })
    }

    pub fn set_nic(&self, nic: Nic, is_on: bool) -> Result<()> {
        let switch = self.cluster.switch();
        for node in &self.cluster.nodes {
            nic.set(switch, &*node.space()?, is_on)?;
        }
        nic.set(switch, self.cluster.client.space(), is_on)
    }

    fn network(&self, network: Network, options: &[&str]) -> Result<()> {
        let subnet = format!("{}0/24", network.prefix);
        let create = ["network", "create", "--driver", "overlay", "--subnet", &subnet];
        self.cluster
            .node(1)
            .docker_ok(&[&create[..], options, &[network.name]].concat())?;
        Ok(())
    }

    /// Creates a service with one task on `node`, and starts a server in the task's network namespace.
    fn create_service(&self, name: &str, node: usize, options: &[&str]) -> Result<()> {
        let constraint = format!("node.hostname=={}", self.cluster.node(node).name());
        let create = [
            "service",
            "create",
            "--quiet",
            "--detach",
            "--name",
            name,
            "--constraint",
            &constraint,
        ];
        let first = self.cluster.node(1);
        first.docker_ok(&[&create[..], options, &["skep-test"]].concat())?;
        swarm::wait_for_replicas(first, name, "1/1", TIMEOUT)?;
        let (node, container) = self.task(name)?;
        self.serve(node, &container)
    }

    /// Starts a server in a container's network namespace, but outside its cgroup.
    fn serve(&self, node: &Node, container: &str) -> Result<()> {
        let netns = format!("/proc/{}/ns/net", container_pid(node, container)?);
        serve(&*node.space()?, Some(&netns), &self.testbox, ANY)
    }

    /// The node and the container of the service's task.
    fn task(&self, service: &str) -> Result<(&Node, String)> {
        let found = swarm::containers(&self.cluster, service)?.into_iter().next();
        let container = found.with_context(|| format!("{service} has no task"))?;
        Ok((self.cluster.node(container.node), container.id))
    }

    /// The address of the service's task in a network.
    fn address(&self, service: &str, network: Network) -> Result<String> {
        let (node, container) = self.task(service)?;
        let listed = node.docker_ok(&["exec", &container, "ip", "-4", "address"])?;
        let words = listed.split_whitespace();
        let mut addresses = words.filter_map(|word| word.split('/').next());
        addresses
            .find(|address| address.starts_with(network.prefix))
            .map(String::from)
            .with_context(|| format!("{service} has no address in {}: {listed}", network.name))
    }

    /// Returns the path from the client's task to `to`.
    fn path_to(&self, to: String) -> Result<NetworkPath> {
        Ok(NetworkPath {
            netns: self.task_netns("client")?,
            testbox: self.testbox.clone(),
            destination: to,
            server_netns: None,
        })
    }

    fn task_netns(&self, service: &str) -> Result<String> {
        let (node, container) = self.task(service)?;
        container_netns(node, &container)
    }

    pub fn cross_node(&self, network: Network) -> Result<NetworkPath> {
        Ok(NetworkPath {
            server_netns: Some(self.task_netns("far")?),
            ..self.path_to(format!("{}:{PORT}", self.address("far", network)?))?
        })
    }

    /// Like [`Self::cross_node`], but the server has 1,000 ingress rules. The last one admits the client.
    pub fn cross_node_with_rules(&self) -> Result<NetworkPath> {
        let others = (1..1000).map(|number| format!("other{number}:{PORT}"));
        // Datagrams go to the next port.
        let rules: Vec<String> = others.chain([format!("client:{PORT}-{}", PORT + 1)]).collect();
        let label = format!("skep.network.from={}", rules.join(","));
        self.create_service(
            "far-rules",
            2,
            &["--network", UNENCRYPTED.name, "--label", &label],
        )?;
        self.path_to(format!("{}:{PORT}", self.address("far-rules", UNENCRYPTED)?))
    }

    pub fn same_node(&self) -> Result<NetworkPath> {
        self.path_to(format!("{}:{PORT}", self.address("near", UNENCRYPTED)?))
    }

    pub fn by_vip(&self, service: &str) -> Result<NetworkPath> {
        let address = swarm::virtual_ip(self.cluster.node(1), service, UNENCRYPTED.name)?;
        self.path_to(format!("{address}:{PORT}"))
    }

    /// The path from outside to a published port on the second node, which runs the task.
    pub fn published_local(&self) -> Result<NetworkPath> {
        Ok(self.published(2, PUBLISHED_PORT, self.task_netns("here")?))
    }

    /// The path from outside to a published port on the first node, which does not run the task.
    pub fn published_remote(&self) -> Result<NetworkPath> {
        Ok(self.published(1, FORWARDED_PORT, self.task_netns("elsewhere")?))
    }

    /// The path from outside to the port that `docker run` has published on the second node.
    pub fn published_by_docker(&self) -> Result<NetworkPath> {
        let netns = container_netns(self.cluster.node(2), PLAIN_CONTAINER)?;
        Ok(self.published(2, PUBLISHED_PORT, netns))
    }

    /// Builds the equivalent of Swarm's routing mesh without IPVS, and returns the path through it. Like
    /// Swarm's ingress sandbox, a container on the first node forwards a published port over the overlay,
    /// with DNAT and masquerading.
    pub fn start_mesh(&self) -> Result<NetworkPath> {
        let first = self.cluster.node(1);
        let options = ["--network", UNENCRYPTED.name, "--sysctl", "net.ipv4.ip_forward=1"];
        let container = run_published(first, FORWARDED_PORT, &options)?;
        let task = self.address("far", UNENCRYPTED)?;
        let last = PORT + ONE_THREAD_OFFSET;
        let rules = format!(
            "table ip mesh {{ \
             chain inbound {{ type nat hook prerouting priority -100; tcp dport {PORT}-{last} dnat to {task}; }}; \
             chain outbound {{ type nat hook postrouting priority 100; ip daddr {task} masquerade; }}; }}"
        );
        let netns = format!("--net=/proc/{}/ns/net", container_pid(first, &container)?);
        first.exec(&["nsenter", &netns, "nft", &rules])?.ok()?;
        Ok(self.published(1, FORWARDED_PORT, self.task_netns("far")?))
    }

    /// Like [`Self::published_by_docker`], but over IPv6. Docker has no firewall rule for that, so it uses
    /// docker-proxy.
    pub fn published_docker_proxy(&self) -> Result<NetworkPath> {
        let add = |number| format!("ip address replace {PREFIX_V6}{number}/64 dev eth0 nodad");
        self.cluster.node(2).exec(&["sh", "-c", &add(2)])?.ok()?;
        self.cluster.client.exec(&["sh", "-c", &add(100)])?.ok()?;
        Ok(NetworkPath {
            netns: self.cluster.client.space().netns(),
            testbox: self.testbox.clone(),
            destination: format!("[{PREFIX_V6}2]:{PUBLISHED_PORT}"),
            server_netns: None,
        })
    }

    fn published(&self, node: usize, port: u16, server_netns: String) -> NetworkPath {
        NetworkPath {
            netns: self.cluster.client.space().netns(),
            testbox: self.testbox.clone(),
            destination: format!("{}:{port}", self.cluster.node(node).address()),
            server_netns: Some(server_netns),
        }
    }

    /// Returns the address of the client's DNS server.
    fn resolver(&self) -> Result<String> {
        let (node, container) = self.task("client")?;
        let file = node.docker_ok(&["exec", &container, "cat", "/etc/resolv.conf"])?;
        let line = file.lines().find_map(|line| line.strip_prefix("nameserver "));
        Ok(line
            .with_context(|| format!("no name server: {file}"))?
            .trim()
            .to_string())
    }

    pub fn dns(&self) -> Result<NetworkPath> {
        self.path_to(format!("{}:53", self.resolver()?))
    }

    /// The path to an echo server on the client's node, which has the same scheduling priority as the DNS
    /// server.
    pub fn echo(&self) -> Result<NetworkPath> {
        let address = self.cluster.node(1).address().to_string();
        let node = self.cluster.node(1).space()?;
        let testbox = Testbox {
            priority: NORMAL_PRIORITY,
            ..self.testbox.clone()
        };
        serve(&node, None, &testbox, &address)?;
        self.path_to(format!("{address}:{PORT}"))
    }

    /// The path through the nodes' tunnel devices. See [`wireguard`].
    pub fn tunnel(&self) -> Result<NetworkPath> {
        wireguard::skep_path(&self.cluster, &self.testbox)
    }

    pub fn wireguard_go(&self) -> Result<NetworkPath> {
        wireguard::wireguard_go_path(&self.cluster, &self.testbox)
    }

    /// Runs `work` while `skep flows` on a manager shows the packets of all nodes.
    pub fn with_flows_reader<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let wait_for_all = |wanted| {
            let what = if wanted {
                "all nodes report packets"
            } else {
                "no node reports packets"
            };
            until(what, TIMEOUT, || {
                for node in &self.cluster.nodes {
                    if is_watched(node)? != wanted {
                        return Ok(None);
                    }
                }
                Ok(Some(()))
            })
        };
        let reader = FlowStream::start(self.cluster.node(1), &[])?;
        wait_for_all(true)?;
        let done = work()?;
        drop(reader);
        wait_for_all(false)?;
        Ok(done)
    }

    /// Takes the measurements that apply only to Skep.
    pub fn measure_skep_only(&self) -> Result<Vec<Measurement>> {
        let first = self.cluster.node(1);
        let create = [
            "service",
            "create",
            "--quiet",
            "--detach",
            "--name",
            "nobody",
            "--replicas",
            "0",
        ];
        first.docker_ok(&[&create[..], &["--network", UNENCRYPTED.name, "skep-test"]].concat())?;
        first.wait_until_all_applied()?;
        let refused = skep_only::refusal_time(&self.by_vip("nobody")?)?;
        first.docker_ok(&["service", "rm", "nobody"])?;
        Ok(vec![refused, skep_only::map_memory(first)?])
    }
}

/// The options that publish the server's port as `port`, and the ports of one-thread workloads.
fn publish_options(port: u16) -> [String; 3] {
    [(0, "tcp"), (ONE_THREAD_OFFSET, "tcp"), (ONE_THREAD_OFFSET, "udp")]
        .map(|(offset, protocol)| format!("--publish={}:{}/{protocol}", port + offset, PORT + offset))
}

/// Starts a plain container with a published port, and returns its id.
fn run_published(node: &Node, port: u16, options: &[&str]) -> Result<String> {
    let [first, second, third] = publish_options(port);
    let run = ["run", "--detach", &first, &second, &third];
    node.engine(&[&run[..], options, &["skep-test"]].concat())?.ok()
}

/// The path of a container's network namespace, as seen from the host.
fn container_netns(node: &Node, container: &str) -> Result<String> {
    let pid = container_pid(node, container)?;
    Ok(format!(
        "/proc/{}/root/proc/{pid}/ns/net",
        node.space()?.init().pid
    ))
}

/// Returns the PID of the container's init process in the node's PID namespace.
fn container_pid(node: &Node, container: &str) -> Result<String> {
    node.engine(&["inspect", "--format", "{{.State.Pid}}", container])?
        .ok()
}
