//! Builds a two-node Docker swarm and a two-node Skep swarm for `bench net`, with the services, networks and ports to measure.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use skep_tests::flows::{Follow, is_watched};
use skep_tests::{Cluster, Node, swarm, until};

use super::alone::{self, Figure};
use super::place::{ALIKE, ANY, PORT, Testbox, Way, serve};
use super::wireguard;

const PATIENCE: Duration = Duration::from_secs(60);
const PUBLISHED: &str = "8080";
const PUBLISHED_ELSEWHERE: &str = "8081";
const PREFIX_V6: &str = "2001:db8:50::";

/// An overlay network and the text prefix of its addresses.
#[derive(Clone, Copy)]
pub struct Network {
    name: &'static str,
    begin: &'static str,
}

pub const OPEN: Network = Network {
    name: "open",
    begin: "10.90.0.",
};
pub const SAFE: Network = Network {
    name: "safe",
    begin: "10.91.0.",
};

pub struct Overlay {
    cluster: Cluster,
    testbox: Testbox,
}

impl Overlay {
    /// Starts dockerd's own Swarm mode, and publishes a port with `docker run`. Uses no VIPs, because the kernel may lack IPVS.
    pub fn swarm(testbox: &Testbox) -> Result<Self> {
        let overlay = Self::form(
            Cluster::builder("peer").nodes(2).without_agent().build()?,
            testbox,
        )?;
        overlay.network(OPEN, &[])?;
        let options = ["--endpoint-mode", "dnsrr", "--network", OPEN.name];
        for (name, node) in [("client", 1), ("near", 1), ("far", 2)] {
            overlay.service(name, node, &options)?;
        }
        let publish = format!("{PUBLISHED}:{PORT}");
        let second = overlay.cluster.node(2);
        let run = ["run", "--detach", "--publish", &publish, "skep-test"];
        let container = second.engine(&run)?.ok()?;
        overlay.serve(second, &container)?;
        Ok(overlay)
    }

    pub fn skep(binary: PathBuf, testbox: &Testbox) -> Result<Self> {
        let overlay = Self::form(Cluster::builder("bench").nodes(2).agent(binary).build()?, testbox)?;
        overlay.network(OPEN, &[])?;
        overlay.network(SAFE, &["--opt", "encrypted"])?;
        let networks = ["--network", OPEN.name, "--network", SAFE.name];
        // Each path gets its own server. The kernel delays a client that reuses a source port with other TCP timestamps, as it would over another path.
        for (name, node) in [
            ("client", 1),
            ("near", 1),
            ("far", 2),
            ("near-vip", 1),
            ("far-vip", 2),
        ] {
            overlay.service(name, node, &networks)?;
        }
        for (name, port) in [("here", PUBLISHED), ("elsewhere", PUBLISHED_ELSEWHERE)] {
            overlay.service(name, 2, &["--publish", &format!("{port}:{PORT}")])?;
        }
        Ok(overlay)
    }

    fn form(cluster: Cluster, testbox: &Testbox) -> Result<Self> {
        swarm::form_with(&cluster, 1)?;
        Ok(Self {
            cluster,
            testbox: testbox.clone(),
        })
    }

    pub fn cut_bundles(&self, cut: bool) -> Result<()> {
        let mut nodes = self.cluster.nodes.iter();
        nodes.try_for_each(|node| node.cut_bundles(cut))
    }

    fn network(&self, network: Network, options: &[&str]) -> Result<()> {
        let subnet = format!("{}0/24", network.begin);
        let create = ["network", "create", "--driver", "overlay", "--subnet", &subnet];
        self.cluster
            .node(1)
            .docker_ok(&[&create[..], options, &[network.name]].concat())?;
        Ok(())
    }

    /// Creates a service with one task on `node`, and starts a server in the task's network namespace.
    fn service(&self, name: &str, node: usize, options: &[&str]) -> Result<()> {
        let place = format!("node.hostname=={}", self.cluster.node(node).name());
        let create = [
            "service",
            "create",
            "--quiet",
            "--detach",
            "--name",
            name,
            "--constraint",
            &place,
        ];
        let first = self.cluster.node(1);
        first.docker_ok(&[&create[..], options, &["skep-test"]].concat())?;
        swarm::wait_for_replicas(first, name, "1/1", PATIENCE)?;
        let (node, container) = self.task(name)?;
        self.serve(node, &container)
    }

    /// Starts a server in a container's network namespace, but outside its cgroup.
    fn serve(&self, node: &Node, container: &str) -> Result<()> {
        let netns = format!("/proc/{}/ns/net", process(node, container)?);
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
            .find(|address| address.starts_with(network.begin))
            .map(String::from)
            .with_context(|| format!("{service} has no address in {}: {listed}", network.name))
    }

    /// Returns the path from the client's task to `to`.
    fn way(&self, to: String) -> Result<Way> {
        let (node, container) = self.task("client")?;
        let pid = node
            .engine(&["inspect", "--format", "{{.State.Pid}}", &container])?
            .ok()?;
        // The PID belongs to the node's PID namespace.
        let node = node.space()?.init().pid;
        Ok(Way {
            netns: format!("/proc/{node}/root/proc/{pid}/ns/net"),
            testbox: self.testbox.clone(),
            to,
        })
    }

    pub fn across(&self, network: Network) -> Result<Way> {
        self.way(format!("{}:{PORT}", self.address("far", network)?))
    }

    pub fn on_one_node(&self) -> Result<Way> {
        self.way(format!("{}:{PORT}", self.address("near", OPEN)?))
    }

    pub fn by_vip(&self, service: &str) -> Result<Way> {
        let address = swarm::virtual_ip(self.cluster.node(1), service, OPEN.name)?;
        self.way(format!("{address}:{PORT}"))
    }

    /// The path from outside to a published port on the second node, which runs the task.
    pub fn published_here(&self) -> Result<Way> {
        self.published(2, PUBLISHED)
    }

    /// The path from outside to a published port on the first node, which does not run the task.
    pub fn published_elsewhere(&self) -> Result<Way> {
        self.published(1, PUBLISHED_ELSEWHERE)
    }

    /// Like [`Self::published_here`], but over IPv6. Docker has no firewall rule for that, so it uses docker-proxy.
    pub fn published_by_process(&self) -> Result<Way> {
        let add = |number| format!("ip address replace {PREFIX_V6}{number}/64 dev eth0 nodad");
        self.cluster.node(2).exec(&["sh", "-c", &add(2)])?.ok()?;
        self.cluster.client.exec(&["sh", "-c", &add(100)])?.ok()?;
        Ok(Way {
            netns: self.cluster.client.space().netns(),
            testbox: self.testbox.clone(),
            to: format!("[{PREFIX_V6}2]:{PUBLISHED}"),
        })
    }

    fn published(&self, node: usize, port: &str) -> Result<Way> {
        Ok(Way {
            netns: self.cluster.client.space().netns(),
            testbox: self.testbox.clone(),
            to: format!("{}:{port}", self.cluster.node(node).address()),
        })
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

    pub fn names(&self) -> Result<Way> {
        self.way(format!("{}:53", self.resolver()?))
    }

    /// The path to an echo server on the client's node, which has the same scheduling priority as the DNS server.
    pub fn echo(&self) -> Result<Way> {
        let address = self.cluster.node(1).address().to_string();
        let node = self.cluster.node(1).space()?;
        let testbox = Testbox {
            priority: ALIKE,
            ..self.testbox.clone()
        };
        serve(&node, None, &testbox, &address)?;
        self.way(format!("{address}:{PORT}"))
    }

    /// The path through the nodes' tunnel devices. See [`wireguard`].
    pub fn tunnel(&self) -> Result<Way> {
        wireguard::ours(&self.cluster, &self.testbox)
    }

    pub fn wireguard_go(&self) -> Result<Way> {
        wireguard::peer(&self.cluster, &self.testbox)
    }

    /// Runs `work` while `skep flows` on a manager shows the packets of all nodes.
    pub fn watched<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let all = |wanted| {
            let what = if wanted {
                "all nodes report packets"
            } else {
                "no node reports packets"
            };
            until(what, PATIENCE, || {
                for node in &self.cluster.nodes {
                    if is_watched(node)? != wanted {
                        return Ok(None);
                    }
                }
                Ok(Some(()))
            })
        };
        let reader = Follow::start(self.cluster.node(1), &[])?;
        all(true)?;
        let done = work()?;
        drop(reader);
        all(false)?;
        Ok(done)
    }

    /// Takes the measurements that apply only to Skep.
    pub fn alone(&self) -> Result<Vec<Figure>> {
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
        first.docker_ok(&[&create[..], &["--network", OPEN.name, "skep-test"]].concat())?;
        first.wait_until_all_applied()?;
        let refused = alone::refusal(&self.by_vip("nobody")?)?;
        first.docker_ok(&["service", "rm", "nobody"])?;
        Ok(vec![refused, alone::maps(first)?])
    }
}

/// Returns the PID of the container's init process in the node's PID namespace.
fn process(node: &Node, container: &str) -> Result<String> {
    node.engine(&["inspect", "--format", "{{.State.Pid}}", container])?
        .ok()
}
