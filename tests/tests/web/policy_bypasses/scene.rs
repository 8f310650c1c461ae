//! The fixture of the policy bypass tests: a dual-stack network, and a service with a port of each publish
//! mode. The nodes have IPv6. The service runs on the first two nodes, and all clients run on the first.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use anyhow::{Context, Result, ensure};
use skep_tests::client::Reply;
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::until;

use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;

pub const NETWORK: &str = "bypasses";
pub const SERVER: &str = "bypasses_server";
pub const CLIENT: &str = "bypasses_client";
pub const MESH_PORT: u16 = 8320;
pub const HOST_PORT: u16 = 8321;
/// The last group of the IPv6 address of the nodes' router.
const ROUTER: u16 = 0x250;

pub struct Scene<'a> {
    pub fixture: &'a Fixture,
    /// The id of a container on [`NETWORK`], in another stack than the server.
    pub client: String,
}

fn address_v6(last: u16) -> Ipv6Addr {
    Ipv6Addr::new(0x2001, 0xdb8, 0x50, 0, 0, 0, 0, last)
}

/// Runs `docker` with the words of `line` on the first node.
pub fn docker(fixture: &Fixture, line: &str) -> Result<String> {
    fixture.docker(&Vec::from_iter(line.split_whitespace()))
}

/// Adds or deletes the nodes' IPv6 addresses and default routes.
fn change_ipv6(fixture: &Fixture, verb: &str) -> Result<()> {
    let router = address_v6(ROUTER);
    let address = |address: Ipv6Addr| format!("ip address {verb} {address}/64 dev eth0 nodad");
    fixture
        .cluster
        .client
        .exec(&["sh", "-ec", &address(router)])?
        .ok()?;
    for (node, last) in fixture.cluster.nodes.iter().zip(1..) {
        let route = format!("ip -6 route {verb} default via {router} dev eth0 onlink");
        let script = format!("{route}; {}", address(address_v6(last)));
        node.exec(&["sh", "-ec", &script])?.ok()?;
    }
    Ok(())
}

impl<'a> Scene<'a> {
    /// Runs `test` in a new scene, and removes the scene. `client_options` are for `docker service create`.
    pub fn run(
        fixture: &'a Fixture,
        client_options: &str,
        test: impl FnOnce(&Self) -> Result<()>,
    ) -> Result<()> {
        change_ipv6(fixture, "add")?;
        let result = Self::create(fixture, client_options).and_then(|scene| test(&scene));
        let removed = swarm::remove(&fixture.cluster, &[SERVER, CLIENT])
            .and_then(|()| fixture.docker(&["network", "rm", NETWORK]).map(drop));
        result.and(removed).and(change_ipv6(fixture, "del"))
    }

    fn create(fixture: &'a Fixture, client_options: &str) -> Result<Self> {
        docker(
            fixture,
            &format!("network create --driver overlay --ipv6 --attachable {NETWORK}"),
        )?;
        let create = format!("service create --quiet --detach --network {NETWORK}");
        let server = format!(
            "{create} --name {SERVER} --mode global --constraint node.hostname!=node3 \
             --label skep.ingress.ipv6=true -p {MESH_PORT}:80 -p mode=host,published={HOST_PORT},target=80 \
             skep-test skep-testbox serve --address ::"
        );
        docker(fixture, &server)?;
        let client =
            format!("{create} --name {CLIENT} --constraint node.hostname==node1 {client_options} skep-test");
        docker(fixture, &client)?;
        swarm::wait_for_replicas(fixture.node(1), SERVER, "2/2", DEFAULT_TIMEOUT)?;
        swarm::wait_for_replicas(fixture.node(1), CLIENT, "1/1", DEFAULT_TIMEOUT)?;
        let client = swarm::containers(&fixture.cluster, CLIENT)?.pop();
        Ok(Self {
            fixture,
            client: client.context("no task")?.id,
        })
    }

    /// The IPv4 and the IPv6 address of a node.
    pub fn addresses(&self, node: u16) -> [IpAddr; 2] {
        [
            self.fixture.node(node.into()).address().into(),
            address_v6(node).into(),
        ]
    }

    /// Both ports at both addresses of the first two nodes.
    pub fn targets(&self) -> Vec<SocketAddr> {
        let addresses = [1, 2].into_iter().flat_map(|node| self.addresses(node));
        addresses
            .flat_map(|address| [MESH_PORT, HOST_PORT].map(|port| SocketAddr::new(address, port)))
            .collect()
    }

    /// Sets a label of a service, and waits until all nodes have applied it.
    pub fn set_label(&self, service: &str, label: &str) -> Result<()> {
        let update = format!("service update --quiet --detach --label-add {label} {service}");
        docker(self.fixture, &update)?;
        self.fixture.node(1).wait_until_all_applied()
    }

    /// Waits until a task is on [`NETWORK`]. Returns its IPv4 and its IPv6 address there.
    pub fn overlay_addresses(&self, task: &TaskContainer) -> Result<[IpAddr; 2]> {
        let fields = "{{.IPAddress}} {{.GlobalIPv6Address}}";
        let format =
            format!(r#"{{{{with index .NetworkSettings.Networks "{NETWORK}"}}}}{fields}{{{{end}}}}"#);
        let found = until("the task's addresses", DEFAULT_TIMEOUT, || {
            let text = self
                .fixture
                .node(task.node)
                .docker_ok(&["inspect", "--format", &format, &task.id])?;
            let (v4, v6) = text.trim().split_once(' ').context("not on the network")?;
            Ok(Some([v4.parse::<IpAddr>()?, v6.parse::<IpAddr>()?]))
        });
        Ok(found?.0)
    }

    /// Gives the server a route to its port 80, so that the gateways join [`NETWORK`]. Returns the gateways.
    pub fn add_route(&self) -> Result<Vec<TaskContainer>> {
        self.set_label(SERVER, "skep.http.port=80")?;
        self.set_label(
            SERVER,
            "skep.http.routers.bypasses.rule=Host(`bypasses.policy.test`)",
        )?;
        self.fixture.wait_for("http://bypasses.policy.test/", 200)?;
        swarm::containers(&self.fixture.cluster, "skep-gateway")
    }

    /// Sends one request from a container on the first node.
    pub fn request(&self, container: &str, target: SocketAddr) -> Result<Reply> {
        self.fixture.request(1, container, &target.to_string(), &[])
    }

    /// Waits until the container reaches the target. Returns the client address that the server sees.
    pub fn wait_until_reached(&self, container: &str, target: SocketAddr) -> Result<String> {
        let seen = until(&format!("a response from {target}"), DEFAULT_TIMEOUT, || {
            Ok(Some(self.request(container, target)?.server_info()?.client))
        });
        Ok(seen?.0)
    }

    pub fn assert_refused(&self, container: &str, target: SocketAddr) -> Result<()> {
        let reply = self.request(container, target)?;
        ensure!(reply.error == "refused", "{target} is not refused: {reply:?}");
        Ok(())
    }
}
