//! A router between the client and the nodes, for tests in which all nodes have the same address (ECMP).
//!
//! The client has a second address. That address is in a separate network behind the router. The router
//! hashes each flow to one node, as a router with BGP or static routes would. A test can make the router
//! stop using a node.

use std::net::Ipv4Addr;

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::namespaces::Namespaces;
use crate::network::{self, ROUTER_ADDRESS};
use crate::node::Node;

/// An address that every node has on `lo`. The router has a route to it through each node.
pub const ANYCAST_ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 10);

/// The client behind the router.
pub const REMOTE_CLIENT: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 2);
const REMOTE_ROUTER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
const REMOTE_NETWORK: &str = "198.51.100.0/24";

/// The router is removed on drop.
pub struct Router(Namespaces);

impl Router {
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let testbox = &cluster.settings.testbox;
        let space = Namespaces::start(testbox, "router", &[], cluster.settings.detached)?;
        cluster.settings.run.add_process(space.init())?;
        network::plug_in(&cluster.switch, &space, ROUTER_ADDRESS)?;
        let client = cluster.client.space();
        network::configure(
            client,
            &[format!(
                "link add eth1 type veth peer name eth1 netns {}",
                space.init().pid
            )],
        )?;
        network::configure(
            &space,
            &[
                format!("address add {REMOTE_ROUTER}/24 dev eth1"),
                "link set eth1 up".to_string(),
            ],
        )?;
        network::configure(
            client,
            &[
                format!("address add {REMOTE_CLIENT}/24 dev eth1"),
                "link set eth1 up".to_string(),
                format!("route add {ANYCAST_ADDRESS}/32 via {REMOTE_ROUTER} src {REMOTE_CLIENT}"),
            ],
        )?;
        // The hash includes the ports, or all flows of a client would go to one node. ICMP redirects are off.
        for setting in [
            "net.ipv4.ip_forward=1",
            "net.ipv4.fib_multipath_hash_policy=1",
            "net.ipv4.conf.all.send_redirects=0",
            "net.ipv4.conf.eth0.send_redirects=0",
        ] {
            let output = space.command("sysctl").args(["-qw", setting]).output()?;
            ensure!(output.status.success(), "sysctl {setting}");
        }
        Ok(Self(space))
    }

    /// Adds the address and the return route to the node. Call this again after the node restarts.
    pub fn prepare(&self, node: &Node) -> Result<()> {
        let space = node.space()?;
        network::configure(
            &space,
            &[
                format!("address replace {ANYCAST_ADDRESS}/32 dev lo"),
                format!("route replace {REMOTE_NETWORK} via {ROUTER_ADDRESS}"),
            ],
        )
    }

    /// Spreads the address over exactly these nodes.
    pub fn spread(&self, nodes: &[&Node]) -> Result<()> {
        let hops: Vec<String> = nodes
            .iter()
            .map(|node| format!("nexthop via {}", node.address()))
            .collect();
        network::configure(
            &self.0,
            &[format!("route replace {ANYCAST_ADDRESS}/32 {}", hops.join(" "))],
        )
    }
}
