//! Keeps Skep's own interfaces intact, and adjusts their MTU when the underlay's MTU changes.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::NetworkError;
use crate::core::constants::RESOLVER;
use crate::core::problems::{Problem, Problems};
use crate::io::namespace::Namespace;
use crate::links::core::interfaces::{Snapshot, are_node_links_intact, overlay_mtu};
use crate::links::io::netlink::{LinkError, Links};
use crate::links::io::node_links::NodeLinks;

pub struct NodeInterfaces {
    links: Links,
    /// The namespace of encrypted networks.
    namespace: Arc<Namespace>,
    data_path: SocketAddr,
    indexes: NodeLinks,
    mtu: u32,
    /// Whether an interface had the data path address at the last check.
    has_underlay: bool,
}

impl NodeInterfaces {
    /// Creates the interfaces that are missing. `data_path` is the address and port of this node's VXLAN
    /// packets, and `mtu` is the MTU of containers.
    ///
    /// # Errors
    /// See [`Links::ensure_node_links`].
    pub async fn create(
        links: Links,
        namespace: Arc<Namespace>,
        data_path: SocketAddr,
        mtu: u32,
    ) -> Result<Self, LinkError> {
        let indexes = links.ensure_node_links(&namespace, data_path.port(), mtu).await?;
        Ok(Self {
            links,
            namespace,
            data_path,
            indexes,
            mtu,
            has_underlay: true,
        })
    }

    /// Repairs the interfaces if `snapshot` shows a difference. While no interface has the data path address,
    /// changes nothing and reports that problem.
    ///
    /// # Errors
    /// See [`Links::ensure_node_links`].
    pub async fn sync(&mut self, snapshot: &Snapshot, problems: &mut Problems) -> Result<(), LinkError> {
        let underlay = snapshot.by_address(self.data_path.ip());
        self.has_underlay = underlay.is_some();
        let Some(underlay) = underlay else {
            // No command is offered: the address usually returns, and a last manager that leaves deletes
            // the swarm.
            let advice = "give an interface of this host that address again. If the address has changed for \
                          good, see /usr/share/doc/skep/docs/guides/disaster-recovery.md";
            problems.extend(self.outage().map(|text| Problem::new(text, advice)));
            return Ok(());
        };
        let mtu = overlay_mtu(underlay.mtu, self.data_path.ip());
        let NodeLinks {
            vxlan,
            tunnel,
            host,
            host_peer,
        } = self.indexes;
        if !are_node_links_intact(snapshot, [vxlan, tunnel, host, host_peer], mtu, RESOLVER) {
            self.indexes = self
                .links
                .ensure_node_links(&self.namespace, self.data_path.port(), mtu)
                .await?;
        }
        self.mtu = mtu;
        Ok(())
    }

    pub fn indexes(&self) -> NodeLinks {
        self.indexes
    }

    /// The MTU of containers on unencrypted networks, in bytes.
    pub fn mtu(&self) -> u32 {
        self.mtu
    }

    /// Returns a message if no interface has the data path address.
    pub fn outage(&self) -> Option<String> {
        (!self.has_underlay).then(|| NetworkError::NoSuchAddress(self.data_path.ip()).to_string())
    }
}
