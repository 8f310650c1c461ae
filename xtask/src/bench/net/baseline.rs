//! Builds the baselines for `bench net`, without Docker. One is a direct link. The other is a kernel bridge
//! with VXLAN, set up as libnetwork does it.

use anyhow::Result;
use skep_tests::namespaces::Namespaces;
use skep_tests::network::{self, configure, node_address};

use super::nic::Nic;
use super::runner::{ANY, NetworkPath, PORT, Testbox, serve};

const DIRECT_PREFIX: &str = "10.92.0";
const BRIDGE_PREFIX: &str = "10.93.0";
/// The MTU of a container's interface, which leaves 50 bytes for VXLAN.
const MTU: u32 = 1450;

/// Two nodes on a switch. The first has two containers, which are also connected by a veth pair. The second
/// has one container.
pub struct Baseline {
    testbox: Testbox,
    switch: Namespaces,
    nodes: [Namespaces; 2],
    client: Namespaces,
    #[expect(dead_code, reason = "dropping them removes the namespaces")]
    others: Vec<Namespaces>,
}

impl Baseline {
    pub fn build(testbox: Testbox) -> Result<Self> {
        let start = |name: &str| Namespaces::start(&testbox.path, name, &[], false);
        let switch = start("switch")?;
        network::create_bridge(&switch)?;
        let first = start("first")?;
        let second = start("second")?;
        network::plug_in(&switch, &first, node_address(1))?;
        network::plug_in(&switch, &second, node_address(2))?;
        let client = start("client")?;
        let near = start("near")?;
        let far = start("far")?;
        connect(&client, &near)?;
        let inside_first = start("inside1")?;
        let inside_second = start("inside2")?;
        create_bridge(&first, &inside_first, 2)?;
        create_bridge(&second, &inside_second, 1)?;
        attach(&inside_first, &client, 1)?;
        attach(&inside_first, &near, 2)?;
        attach(&inside_second, &far, 3)?;
        for space in [&near, &far, &second] {
            serve(space, None, &testbox, ANY)?;
        }
        Ok(Self {
            testbox,
            switch,
            nodes: [first, second],
            client,
            others: vec![near, far, inside_first, inside_second],
        })
    }

    pub fn set_nic(&self, nic: Nic, is_on: bool) -> Result<()> {
        let mut nodes = self.nodes.iter();
        nodes.try_for_each(|node| nic.set(&self.switch, node, is_on))
    }

    fn path(&self, from: &Namespaces, to: String) -> NetworkPath {
        NetworkPath {
            netns: from.netns(),
            testbox: self.testbox.clone(),
            destination: format!("{to}:{PORT}"),
            server_netns: None,
        }
    }

    /// The path over a single veth pair.
    pub fn direct(&self) -> NetworkPath {
        self.path(&self.client, format!("{DIRECT_PREFIX}.2"))
    }

    pub fn bridge(&self) -> NetworkPath {
        self.path(&self.client, format!("{BRIDGE_PREFIX}.2"))
    }

    /// The path from node to node, without containers.
    pub fn direct_cross_node(&self) -> NetworkPath {
        NetworkPath {
            server_netns: Some(self.nodes[1].netns()),
            ..self.path(&self.nodes[0], node_address(2).to_string())
        }
    }

    pub fn bridge_cross_node(&self) -> NetworkPath {
        self.path(&self.client, format!("{BRIDGE_PREFIX}.3"))
    }
}

/// Connects two containers with a veth pair.
fn connect(one: &Namespaces, other: &Namespaces) -> Result<()> {
    let pid = other.init().pid;
    configure(
        one,
        &[format!("link add direct type veth peer name direct netns {pid}")],
    )?;
    for (space, number) in [(one, 1), (other, 2)] {
        configure(
            space,
            &[
                format!("address add {DIRECT_PREFIX}.{number}/24 dev direct"),
                "link set direct up".to_string(),
            ],
        )?;
    }
    Ok(())
}

/// Sets up a network's namespace on a node, with a bridge and a VXLAN device. The VXLAN socket stays in the
/// node's namespace.
fn create_bridge(node: &Namespaces, inside: &Namespaces, peer: usize) -> Result<()> {
    let peer = node_address(peer);
    let pid = inside.init().pid;
    configure(
        node,
        &[
            format!("link add vxlan0 type vxlan id 4097 dstport 4789 remote {peer}"),
            format!("link set vxlan0 netns {pid}"),
        ],
    )?;
    configure(
        inside,
        &[
            "link add br0 type bridge forward_delay 0".to_string(),
            format!("link set vxlan0 mtu {MTU} master br0"),
            "link set vxlan0 up".to_string(),
            "link set br0 up".to_string(),
        ],
    )
}

/// Attaches a container to the bridge.
fn attach(inside: &Namespaces, container: &Namespaces, number: usize) -> Result<()> {
    let pid = container.init().pid;
    configure(
        inside,
        &[
            format!("link add veth{number} type veth peer name eth0 netns {pid}"),
            format!("link set veth{number} mtu {MTU} master br0"),
            format!("link set veth{number} up"),
        ],
    )?;
    configure(
        container,
        &[
            format!("address add {BRIDGE_PREFIX}.{number}/24 dev eth0"),
            format!("link set eth0 mtu {MTU} up"),
        ],
    )
}
