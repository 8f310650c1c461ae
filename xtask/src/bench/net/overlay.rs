//! Builds a two-node Docker swarm and a two-node Skep swarm for `bench net`, with the services, networks and
//! ports to measure. A service starts when a path first needs it.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::client::Background;
use skep_tests::flows::{FlowStream, is_watched};
use skep_tests::network::configure;
use skep_tests::{Cluster, ipvs, swarm, until};

use super::nic::Nic;
use super::runner::{NORMAL_PRIORITY, NetworkPath, ONE_THREAD_OFFSET, PORT, Testbox, serve};
use super::service::{
    Access, CLIENT, Container, ELSEWHERE, FAR, FAR_VIP, FAR_WITH_RULES, FORWARDED_PORT, HERE, NEAR,
    PUBLISHED_PORT, Service, publish_options,
};
use super::skep_only::{self, Measurement};
use super::wireguard;

const TIMEOUT: Duration = Duration::from_secs(60);
/// A port's packets go direct only a minute after its tasks have changed.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(150);
/// The published port whose traffic keeps a direct path open.
const KEEPALIVE_PORT: u16 = 8079;
const PREFIX_V6: &str = "2001:db8:50::";

/// An overlay network and the text prefix of its addresses.
#[derive(Clone, Copy)]
pub struct Network {
    name: &'static str,
    prefix: &'static str,
    options: &'static [&'static str],
}

pub const UNENCRYPTED: Network = Network {
    name: "open",
    prefix: "10.90.0.",
    options: &[],
};
pub const ENCRYPTED: Network = Network {
    name: "safe",
    prefix: "10.91.0.",
    options: &["--opt", "encrypted"],
};

pub struct Overlay {
    cluster: Cluster,
    testbox: Testbox,
    /// Whether this is dockerd's own Swarm mode.
    is_docker: bool,
    /// The networks that the services join.
    networks: &'static [Network],
    /// The container of each started service.
    tasks: RefCell<BTreeMap<&'static str, Container>>,
    /// The container whose port `docker run` publishes.
    plain: OnceCell<Container>,
}

impl Overlay {
    /// Starts dockerd's own Swarm mode.
    pub fn swarm(label: &str, networks: &'static [Network], testbox: &Testbox) -> Result<Self> {
        Self::form(label, None, networks, testbox)
    }

    pub fn skep(binary: PathBuf, testbox: &Testbox) -> Result<Self> {
        Self::form("bench", Some(binary), &[UNENCRYPTED, ENCRYPTED], testbox)
    }

    /// Starts Skep with a rule in the entry node's `DOCKER-USER`, so that new connections pass its firewall.
    pub fn skep_with_rule(binary: PathBuf, testbox: &Testbox) -> Result<Self> {
        let overlay = Self::form("rule", Some(binary), &[], testbox)?;
        overlay.task(ELSEWHERE)?;
        let first = overlay.cluster.node(1);
        let rule = "iptables -I DOCKER-USER -s 203.0.113.1 -j DROP";
        first.exec(&["sh", "-c", rule])?.ok()?;
        until("the routing mesh passes the firewall", TIMEOUT, || {
            first.exec(&["nft", "list table ip skep_user"])?.ok().map(Some)
        })?;
        Ok(overlay)
    }

    /// Starts Skep on a network with jumbo frames. Swarm needs no such nodes, because it assumes an MTU of 1500.
    pub fn skep_with_jumbo_frames(binary: PathBuf, testbox: &Testbox) -> Result<Self> {
        let cluster = Cluster::builder("jumbo").nodes(2).agent(binary).build()?;
        for node in &cluster.nodes {
            let space = node.space()?;
            configure(cluster.switch(), &[format!("link set {} mtu 9000", space.name())])?;
            configure(&space, &["link set eth0 mtu 9000".to_string()])?;
        }
        Self::form_on(cluster, false, &[UNENCRYPTED], testbox)
    }

    /// Starts Skep with direct paths. An idle path closes, so a little traffic runs in the background, until
    /// the second result is dropped.
    pub fn skep_direct(binary: PathBuf, testbox: &Testbox) -> Result<(Self, Background)> {
        let overlay = Self::form("direct", Some(binary), &[UNENCRYPTED], testbox)?;
        let first = overlay.cluster.node(1);
        first.skep(&["net", "direct", "on"])?;
        // This service starts before `keepalive`, so its port is settled when the mesh's path opens.
        overlay.task(ELSEWHERE)?;
        let client = overlay.task(CLIENT)?;
        let far = overlay.address(FAR, UNENCRYPTED)?;
        overlay.create_service("keepalive", 2, &[format!("--publish={KEEPALIVE_PORT}:80")])?;
        let connect =
            |to: String| format!("while sleep 1; do busybox nc {to} </dev/null >/dev/null 2>&1; done");
        let script = connect(format!("{far} 1"));
        first
            .engine(&["exec", "--detach", &client.id, "sh", "-c", &script])?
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

    /// Starts two nodes, and creates the networks. Without an agent, the swarm is Docker's.
    fn form(
        label: &str,
        agent: Option<PathBuf>,
        networks: &'static [Network],
        testbox: &Testbox,
    ) -> Result<Self> {
        let is_docker = agent.is_none();
        let builder = Cluster::builder(label).nodes(2);
        let cluster = match agent {
            Some(binary) => builder.agent(binary).build()?,
            None => builder.without_agent().build()?,
        };
        Self::form_on(cluster, is_docker, networks, testbox)
    }

    fn form_on(
        cluster: Cluster,
        is_docker: bool,
        networks: &'static [Network],
        testbox: &Testbox,
    ) -> Result<Self> {
        swarm::form_with_managers(&cluster, 1)?;
        for network in networks {
            let subnet = format!("{}0/24", network.prefix);
            let create = ["network", "create", "--driver", "overlay", "--subnet", &subnet];
            // The imitation of Swarm's mesh attaches a plain container.
            let attachable: &[&str] = if is_docker { &["--attachable"] } else { &[] };
            let arguments = [&create[..], attachable, network.options, &[network.name]];
            cluster.node(1).docker_ok(&arguments.concat())?;
        }
        Ok(Self {
            cluster,
            testbox: testbox.clone(),
            is_docker,
            networks,
            tasks: RefCell::default(),
            plain: OnceCell::new(),
        })
    }

    pub fn set_nic(&self, nic: Nic, is_on: bool) -> Result<()> {
        let switch = self.cluster.switch();
        for node in &self.cluster.nodes {
            nic.set(switch, &*node.space()?, is_on)?;
        }
        nic.set(switch, self.cluster.client.space(), is_on)
    }

    /// Creates a service with one task on `node`, and starts a server in the task's network namespace.
    fn create_service(&self, name: &str, node: usize, options: &[String]) -> Result<Container> {
        let node = self.cluster.node(node);
        let constraint = format!("--constraint=node.hostname=={}", node.name());
        let options = Vec::from_iter(options.iter().chain([&constraint]).map(String::as_str));
        let task = swarm::create(&self.cluster, name, &options, "1/1")?.pop();
        let container = Container::inspect(node, task.with_context(|| format!("{name} has no task"))?.id)?;
        container.serve(node, &self.testbox)?;
        Ok(container)
    }

    /// Returns the container of the service's task. The first call creates the service.
    fn task(&self, service: Service) -> Result<Container> {
        self.task_with_options(service, Vec::new())
    }

    fn task_with_options(&self, service: Service, mut options: Vec<String>) -> Result<Container> {
        if let Some(container) = self.tasks.borrow().get(service.name) {
            return Ok(container.clone());
        }
        match service.access {
            Access::Port(port) => options.extend(publish_options(port)),
            Access::Address | Access::VirtualIp => {
                options.extend(
                    self.networks
                        .iter()
                        .map(|network| format!("--network={}", network.name)),
                );
            }
        }
        // Docker's virtual IPs need IPVS, which the kernel may lack.
        if self.is_docker && service.access == Access::Address {
            options.push("--endpoint-mode=dnsrr".to_string());
        }
        let container = self.create_service(service.name, service.node, &options)?;
        if self.is_docker {
            ipvs::enable_forwarding(&self.cluster)?;
        }
        self.tasks.borrow_mut().insert(service.name, container.clone());
        Ok(container)
    }

    /// Starts the client, and one task that stands in for the servers behind an address, a virtual IP and a
    /// mesh port of the second node.
    pub fn start_shared_server(&self) -> Result<()> {
        let server = self.task_with_options(FAR_VIP, publish_options(FORWARDED_PORT).into())?;
        let others = [FAR, ELSEWHERE].map(|service| (service.name, server.clone()));
        self.tasks.borrow_mut().extend(others);
        self.task(CLIENT).map(drop)
    }

    /// The address of the service's task in a network.
    fn address(&self, service: Service, network: Network) -> Result<String> {
        let netns = format!("--net={}", self.task(service)?.netns_on_node);
        let node = self.cluster.node(service.node);
        let listed = node.exec(&["nsenter", &netns, "ip", "-4", "address"])?.ok()?;
        let words = listed.split_whitespace();
        let mut addresses = words.filter_map(|word| word.split('/').next());
        addresses
            .find(|address| address.starts_with(network.prefix))
            .map(String::from)
            .with_context(|| format!("{} has no address in {}: {listed}", service.name, network.name))
    }

    /// Returns the path from the client's task to `to`.
    fn path_to(&self, to: String) -> Result<NetworkPath> {
        Ok(NetworkPath {
            netns: self.task(CLIENT)?.netns,
            testbox: self.testbox.clone(),
            destination: to,
            server_netns: None,
        })
    }

    pub fn cross_node(&self, network: Network) -> Result<NetworkPath> {
        Ok(NetworkPath {
            server_netns: Some(self.task(FAR)?.netns),
            ..self.path_to(format!("{}:{PORT}", self.address(FAR, network)?))?
        })
    }

    /// Returns the path over Docker's encrypted network, once both nodes have security associations.
    pub fn cross_node_with_ipsec(&self) -> Result<NetworkPath> {
        let path = self.cross_node(ENCRYPTED)?;
        for node in &self.cluster.nodes {
            until(&format!("IPsec on {}", node.name()), TIMEOUT, || {
                let states = node.exec(&["ip", "xfrm", "state"])?.ok()?;
                Ok(states.contains("proto esp").then_some(()))
            })?;
        }
        Ok(path)
    }

    /// Like [`Self::cross_node`], but the server has 1,000 ingress rules. The last one admits the client.
    pub fn cross_node_with_rules(&self) -> Result<NetworkPath> {
        let others = (1..1000).map(|number| format!("other{number}:{PORT}"));
        // Datagrams go to the next port.
        let rules: Vec<String> = others.chain([format!("client:{PORT}-{}", PORT + 1)]).collect();
        let label = format!("--label=skep.network.from={}", rules.join(","));
        self.task_with_options(FAR_WITH_RULES, vec![label])?;
        self.path_to(format!("{}:{PORT}", self.address(FAR_WITH_RULES, UNENCRYPTED)?))
    }

    pub fn same_node(&self) -> Result<NetworkPath> {
        self.path_to(format!("{}:{PORT}", self.address(NEAR, UNENCRYPTED)?))
    }

    pub fn by_vip(&self, service: Service) -> Result<NetworkPath> {
        self.task(service)?;
        self.path_to_vip(service.name)
    }

    fn path_to_vip(&self, service: &str) -> Result<NetworkPath> {
        let address = swarm::virtual_ip(self.cluster.node(1), service, UNENCRYPTED.name)?;
        self.path_to(format!("{address}:{PORT}"))
    }

    /// The path from outside to a published port on the second node, which runs the task.
    pub fn published_local(&self) -> Result<NetworkPath> {
        Ok(self.published(2, PUBLISHED_PORT, self.task(HERE)?.netns))
    }

    /// The path from outside to a published port on the first node, which does not run the task.
    pub fn published_remote(&self) -> Result<NetworkPath> {
        Ok(self.published(1, FORWARDED_PORT, self.task(ELSEWHERE)?.netns))
    }

    /// The path from outside to the port that `docker run` has published on the second node.
    pub fn published_by_docker(&self) -> Result<NetworkPath> {
        Ok(self.published(2, PUBLISHED_PORT, self.plain_container()?.netns.clone()))
    }

    fn plain_container(&self) -> Result<&Container> {
        if let Some(container) = self.plain.get() {
            return Ok(container);
        }
        let container = Container::run_published(self.cluster.node(2), PUBLISHED_PORT, &[])?;
        container.serve(self.cluster.node(2), &self.testbox)?;
        Ok(self.plain.get_or_init(|| container))
    }

    /// Imitates Swarm's routing mesh without IPVS, and returns the path through it. Like
    /// Swarm's ingress sandbox, a container on the first node forwards a published port over the overlay,
    /// with DNAT and masquerading.
    pub fn imitate_mesh(&self) -> Result<NetworkPath> {
        let first = self.cluster.node(1);
        let options = ["--network", UNENCRYPTED.name, "--sysctl", "net.ipv4.ip_forward=1"];
        let container = Container::run_published(first, FORWARDED_PORT, &options)?;
        let task = self.address(FAR, UNENCRYPTED)?;
        let last = PORT + ONE_THREAD_OFFSET;
        let rules = format!(
            "table ip mesh {{ \
             chain inbound {{ type nat hook prerouting priority -100; tcp dport {PORT}-{last} dnat to {task}; }}; \
             chain outbound {{ type nat hook postrouting priority 100; ip daddr {task} masquerade; }}; }}"
        );
        let netns = format!("--net={}", container.netns_on_node);
        first.exec(&["nsenter", &netns, "nft", &rules])?.ok()?;
        Ok(self.published(1, FORWARDED_PORT, self.task(FAR)?.netns))
    }

    /// Like [`Self::published_by_docker`], but over IPv6. Docker has no firewall rule for that, so it uses
    /// docker-proxy.
    pub fn published_docker_proxy(&self) -> Result<NetworkPath> {
        self.plain_container()?;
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
        let cat = ["exec", &self.task(CLIENT)?.id, "cat", "/etc/resolv.conf"];
        let file = self.cluster.node(CLIENT.node).docker_ok(&cat)?;
        let line = file.lines().find_map(|line| line.strip_prefix("nameserver "));
        Ok(line
            .with_context(|| format!("no name server: {file}"))?
            .trim()
            .to_string())
    }

    pub fn dns(&self) -> Result<NetworkPath> {
        // The queries ask for this service.
        self.task(FAR)?;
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
    pub fn tunnel(&self, is_in_kernel: bool) -> Result<NetworkPath> {
        self.start_tunnel()?;
        wireguard::skep_path(&self.cluster, &self.testbox, is_in_kernel)
    }

    pub fn wireguard_go(&self) -> Result<NetworkPath> {
        self.start_tunnel()?;
        wireguard::wireguard_go_path(&self.cluster, &self.testbox)
    }

    /// Gives both nodes a task on the encrypted network, so that they have a tunnel.
    fn start_tunnel(&self) -> Result<()> {
        self.task(CLIENT)?;
        self.task(FAR).map(drop)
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
        let refused = skep_only::refusal_time(&self.path_to_vip("nobody")?)?;
        first.docker_ok(&["service", "rm", "nobody"])?;
        Ok(vec![refused, skep_only::map_memory(first)?])
    }
}
