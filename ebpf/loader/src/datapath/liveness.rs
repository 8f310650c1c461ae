//! Records in the eBPF maps which nodes are dead, which nodes run without their agent, and which node is
//! active for each floating IP. The probe thread writes these changes at once, without a full sync of the
//! tables.

use std::collections::BTreeSet;
use std::net::IpAddr;

use skep_ebpf_common::{
    ActiveNodeValue, Address, MARK_GONE, MARK_SILENT, MARK_UNREACHABLE, RECOVERY_TIME_S, maps,
};

use super::{Datapath, DatapathError};
use crate::core::map_contents::address;
use crate::io::typed_map::HashTable;

/// Separate handles to `NODE_LIVENESS` and `ACTIVE_NODES`, for use on any thread. The entries outlive this
/// value.
#[derive(Debug)]
pub struct Liveness {
    marks: HashTable<u32, u32>,
    active_nodes: HashTable<Address, ActiveNodeValue>,
}

impl Datapath {
    /// Opens handles for recording dead nodes and the active nodes of floating IPs. They work even during a
    /// sync.
    ///
    /// # Errors
    /// When the pinned maps cannot be opened.
    pub fn liveness(&self) -> Result<Liveness, DatapathError> {
        Ok(Liveness {
            marks: HashTable::open_pinned(&self.pins, maps::NODE_LIVENESS)?,
            active_nodes: HashTable::open_pinned(&self.pins, maps::ACTIVE_NODES)?,
        })
    }
}

impl Liveness {
    /// Marks a node as dead or alive. Lookups skip a dead node's tasks, and its flows are refused.
    ///
    /// Marks survive a restart of the agent. The caller must therefore clear each mark in
    /// [`Liveness::marked`] unless the probes confirm it.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn mark(&mut self, node: u32, alive: bool) -> Result<(), DatapathError> {
        if !alive {
            return Ok(self.marks.insert(node, MARK_GONE)?);
        }
        if self.marked()?.contains(&node) {
            let recovered_s = Datapath::now()?.as_secs() as u32 + RECOVERY_TIME_S;
            self.marks.insert(node, recovered_s)?;
        }
        Ok(())
    }

    /// Marks a node whose agent is down but whose kernel still forwards. Its tasks keep their flows, and get
    /// new flows only as a last resort.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn mark_agent_down(&mut self, node: u32) -> Result<(), DatapathError> {
        Ok(self.marks.insert(node, MARK_SILENT)?)
    }

    /// Marks a node that this node does not reach. It gets packets only as a last resort.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn mark_unreachable(&mut self, node: u32) -> Result<(), DatapathError> {
        Ok(self.marks.insert(node, MARK_UNREACHABLE)?)
    }

    /// Returns the nodes that are marked as dead, as unreachable, or as running without their agent.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn marked(&self) -> Result<BTreeSet<u32>, DatapathError> {
        let nodes = self.marks.keys()?.into_iter();
        let is_marked = |node: &u32| {
            matches!(
                self.marks.get(node),
                Ok(Some(MARK_GONE | MARK_SILENT | MARK_UNREACHABLE))
            )
        };
        Ok(nodes.filter(is_marked).collect())
    }

    /// Records the active node of a floating IP, if it is known. The address's replies leave through that
    /// node. This node responds to ARP for the address until `until_ns`, a time of [`Datapath::now`] in
    /// nanoseconds. Repeat the call within [`skep_ebpf_common::HOLDER_TTL_S`], or replies fall back to their
    /// flow's entry node.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn set_active_node(
        &mut self,
        address: IpAddr,
        active_node: Option<u32>,
        until_ns: Option<u64>,
    ) -> Result<(), DatapathError> {
        let value = ActiveNodeValue {
            node: active_node.unwrap_or(0),
            updated_s: Datapath::now()?.as_secs() as u32,
            until_ns: until_ns.unwrap_or(0),
        };
        Ok(self.active_nodes.insert(self::address(address), value)?)
    }

    /// Like [`Self::set_active_node`], but for a floating IP that the network may still route to another
    /// node. Each reply then leaves through the node that received the client's last packet.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn set_in_transit(&mut self, address: IpAddr, until_ns: Option<u64>) -> Result<(), DatapathError> {
        // `updated_s: 0` makes the entry look stale, so the programs send replies through the entry node.
        let value = ActiveNodeValue {
            node: 0,
            updated_s: 0,
            until_ns: until_ns.unwrap_or(0),
        };
        Ok(self.active_nodes.insert(self::address(address), value)?)
    }

    /// Removes the entry of a deleted floating IP.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn forget(&mut self, address: IpAddr) -> Result<(), DatapathError> {
        Ok(self.active_nodes.remove(&self::address(address))?)
    }
}
