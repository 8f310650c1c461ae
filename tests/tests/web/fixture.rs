//! The swarm that these tests share, with the gateway enabled. Has helpers that send requests through any
//! node, as a browser would. Also tests that disabling the gateway leaves nothing behind.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::client::{self, Reply};
use skep_tests::suite::{Test, gate};
use skep_tests::{Cluster, Node, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<Fixture>] =
    &[gate("disabled_gateway_cleans_up", disabled_gateway_cleans_up).destructive()];

/// Three managers with a gateway on each.
pub struct Fixture {
    pub cluster: Cluster,
}

/// The response that a browser gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    pub status: u16,
    /// Headers and body.
    pub text: String,
}

impl Fixture {
    pub fn build() -> Result<Self> {
        let cluster = Cluster::builder("gateway").nodes(3).build()?;
        println!("{}", cluster.summary());
        swarm::form(&cluster)?;
        let fixture = Self { cluster };
        fixture.docker(&["network", "create", "--driver", "overlay", "public"])?;
        fixture.node(1).skep(&["gateway", "on"])?;
        fixture.spread(true)?;
        Ok(fixture)
    }

    /// Whether the connections of the tests' one client are spread over all gateways, so that tests reach
    /// them all. By default they are not.
    pub fn spread(&self, is_spread: bool) -> Result<()> {
        let change = match is_spread {
            true => ["--label-add", "skep.ingress.affinity=none"],
            false => ["--label-rm", "skep.ingress.affinity"],
        };
        let update = ["service", "update", "--quiet", "--detach"];
        self.docker(&[&update[..], &change, &["skep-gateway"]].concat())
            .map(drop)
    }

    pub fn node(&self, number: usize) -> &Node {
        self.cluster.node(number)
    }

    /// Runs `docker ARGUMENTS` on the first node, and returns its output.
    pub fn docker(&self, arguments: &[&str]) -> Result<String> {
        self.node(1).docker_ok(arguments)
    }

    /// Creates a service of test servers on the network `public`, and waits until they run.
    pub fn create(&self, name: &str, replicas: usize, labels: &[&str], options: &[&str]) -> Result<()> {
        let count = replicas.to_string();
        let create = [
            "service",
            "create",
            "--quiet",
            "--detach",
            "--name",
            name,
            "--replicas",
            &count,
        ];
        let labels = labels.iter().flat_map(|label| ["--label", label]);
        let labels: Vec<&str> = labels.collect();
        self.docker(
            &[
                &create[..],
                &["--network", "public"],
                &labels,
                options,
                &["skep-test"],
            ]
            .concat(),
        )?;
        swarm::wait_for_replicas(
            self.node(1),
            name,
            &format!("{replicas}/{replicas}"),
            DEFAULT_TIMEOUT,
        )?;
        Ok(())
    }

    pub fn remove(&self, services: &[&str]) -> Result<()> {
        self.docker(&[&["service", "rm"], services].concat()).map(drop)
    }

    /// Sends a request to the address of a node, whatever host the URL names.
    pub fn fetch(&self, node: usize, url: &str, options: &[&str]) -> Result<Page> {
        let to = format!("::{}:", self.node(node).address());
        let curl = ["curl", "-s", "-k", "-i", "--max-time", "10", "--connect-to", &to];
        let output = self.cluster.client.exec(&[&curl[..], options, &[url]].concat())?;
        let text = output
            .ok()
            .with_context(|| format!("request {url} through node {node}"))?;
        let status = text.split(' ').nth(1).and_then(|word| word.parse().ok());
        Ok(Page {
            status: status.with_context(|| format!("no status: {text:?}"))?,
            text,
        })
    }

    /// Sends one request from a container to `target`, a host with an optional port. `options` are for
    /// `skep-testbox get`.
    pub fn request(&self, node: usize, container: &str, target: &str, options: &[&str]) -> Result<Reply> {
        let url = format!("http://{target}/");
        let get = [
            "exec",
            container,
            "skep-testbox",
            "get",
            &url,
            "--timeout-ms",
            "10000",
        ];
        // The Engine's socket also works while the agent is down.
        let output = self.node(node).engine(&[&get[..], options].concat())?;
        client::replies(&output)?
            .pop()
            .with_context(|| output.to_string())
    }

    /// Sends one request from a gateway's address. The gateway's image has no client, so another container
    /// joins its network namespace.
    pub fn request_as_gateway(&self, gateway: &swarm::TaskContainer, target: &str) -> Result<Reply> {
        let line = format!(
            "run --rm --network container:{} --entrypoint skep-testbox skep-test get http://{target}/ --timeout-ms 10000",
            gateway.id
        );
        let output = self.node(gateway.node).engine(&Vec::from_iter(line.split(' ')))?;
        client::replies(&output)?
            .pop()
            .with_context(|| output.to_string())
    }

    /// Polls through every node until all respond with this status. Returns the last response.
    pub fn wait_for(&self, url: &str, status: u16) -> Result<Page> {
        // Each request may reach any gateway, so three responses do not show that all gateways know a change.
        self.node(1).wait_until_all_applied()?;
        let (page, took) = until(&format!("{status} for {url}"), DEFAULT_TIMEOUT, || {
            let pages = (1..=3).map(|node| self.fetch(node, url, &[]));
            let pages = pages.collect::<Result<Vec<Page>>>()?;
            let others = pages.iter().filter(|page| page.status != status);
            Ok(match others.count() {
                0 => pages.into_iter().next(),
                _ => None,
            })
        })?;
        if took > Duration::from_secs(1) {
            println!("    {url} returns {status} after {took:.1?}");
        }
        Ok(page)
    }

    /// Waits until all nodes are ready, each runs one gateway task, and no update of the gateway is under
    /// way.
    pub fn wait_until_settled(&self) -> Result<()> {
        swarm::wait_for_nodes(self.node(1), 3, DEFAULT_TIMEOUT)?;
        swarm::wait_for_replicas(self.node(1), "skep-gateway", "3/3", DEFAULT_TIMEOUT)?;
        let settled = until("one gateway on each node, and no update", DEFAULT_TIMEOUT, || {
            let format = "{{if .UpdateStatus}}{{.UpdateStatus.State}}{{end}}";
            let update = self.docker(&["service", "inspect", "--format", format, "skep-gateway"])?;
            ensure!(matches!(update.trim(), "" | "completed"), "update: {update}");
            let gateways = swarm::containers(&self.cluster, "skep-gateway")?;
            ensure!(gateways.iter().map(|task| task.node).eq(1..=3), "{gateways:?}");
            Ok(Some(()))
        });
        settled.map(drop)
    }

    /// Describes the gateway's tasks and each node's dropped packets, for the message of a failure.
    pub fn describe(&self) -> String {
        let or_error = |text: Result<String>| text.unwrap_or_else(|error| format!("{error:#}"));
        let mut parts = vec![or_error(self.docker(&["service", "ps", "skep-gateway"]))];
        for node in &self.cluster.nodes {
            let drops = or_error(node.skep(&["net", "drops"]));
            parts.push(format!("dropped on {}:\n{drops}", node.name()));
        }
        parts.join("\n")
    }
}

fn disabled_gateway_cleans_up(fixture: &Fixture) -> Result<()> {
    fixture.node(1).skep(&["gateway", "off"])?;
    swarm::wait_for_removal(&fixture.cluster, "skep-gateway", DEFAULT_TIMEOUT)?;
    fixture.docker(&["network", "rm", "public"])?;
    for node in &fixture.cluster.nodes {
        until("the image of the gateway to go", DEFAULT_TIMEOUT, || {
            let images = node.docker_ok(&["images", "--format", "{{.Repository}}"])?;
            Ok((!images.contains("skep-builtin")).then_some(()))
        })?;
    }
    let refused = fixture.fetch(1, "http://shop.example.com/", &[]);
    ensure!(refused.is_err(), "port 80 still responds: {refused:?}");
    Ok(())
}
