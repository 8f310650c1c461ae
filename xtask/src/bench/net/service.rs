//! Lists the services of `bench net`, and starts their containers. Each path has its own server. The kernel
//! delays a client that reuses a source port with other TCP timestamps, as it would over another path.

use anyhow::Result;
use skep_tests::Node;

use super::runner::{ANY, ONE_THREAD_OFFSET, PORT, Testbox, serve};

pub const PUBLISHED_PORT: u16 = 8080;
pub const FORWARDED_PORT: u16 = 8081;

/// How clients reach a service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// At the task's address on an overlay network.
    Address,
    VirtualIp,
    /// At this port of the routing mesh. The service joins no overlay network.
    Port(u16),
}

/// A service with one task.
#[derive(Clone, Copy)]
pub struct Service {
    pub name: &'static str,
    /// The number of the task's node.
    pub node: usize,
    pub access: Access,
}

const fn service(name: &'static str, node: usize, access: Access) -> Service {
    Service { name, node, access }
}

pub const CLIENT: Service = service("client", 1, Access::Address);
pub const NEAR: Service = service("near", 1, Access::Address);
pub const FAR: Service = service("far", 2, Access::Address);
pub const FAR_WITH_RULES: Service = service("far-rules", 2, Access::Address);
pub const NEAR_VIP: Service = service("near-vip", 1, Access::VirtualIp);
pub const FAR_VIP: Service = service("far-vip", 2, Access::VirtualIp);
pub const HERE: Service = service("here", 2, Access::Port(PUBLISHED_PORT));
pub const ELSEWHERE: Service = service("elsewhere", 2, Access::Port(FORWARDED_PORT));

/// A running container.
#[derive(Clone)]
pub struct Container {
    pub id: String,
    /// The path of its network namespace, as seen from the host.
    pub netns: String,
    /// The path of its network namespace, as seen from its node.
    pub netns_on_node: String,
}

impl Container {
    pub fn inspect(node: &Node, id: String) -> Result<Self> {
        let pid = node.engine(&["inspect", "--format", "{{.State.Pid}}", &id])?;
        let netns_on_node = format!("/proc/{}/ns/net", pid.ok()?);
        Ok(Self {
            id,
            netns: format!("/proc/{}/root{netns_on_node}", node.space()?.init().pid),
            netns_on_node,
        })
    }

    /// Starts a plain container with a published port.
    pub fn run_published(node: &Node, port: u16, options: &[&str]) -> Result<Self> {
        let [first, second, third] = publish_options(port);
        let run = ["run", "--detach", &first, &second, &third];
        let id = node.engine(&[&run[..], options, &["skep-test"]].concat())?;
        Self::inspect(node, id.ok()?)
    }

    /// Starts a server in the container's network namespace, but outside its cgroup.
    pub fn serve(&self, node: &Node, testbox: &Testbox) -> Result<()> {
        serve(&*node.space()?, Some(&self.netns_on_node), testbox, ANY)
    }
}

/// The options that publish the server's port as `port`, and the ports of one-thread workloads.
pub fn publish_options(port: u16) -> [String; 3] {
    [(0, "tcp"), (ONE_THREAD_OFFSET, "tcp"), (ONE_THREAD_OFFSET, "udp")]
        .map(|(offset, protocol)| format!("--publish={}:{}/{protocol}", port + offset, PORT + offset))
}
