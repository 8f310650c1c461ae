//! Records in the eBPF maps which nodes are dead, which nodes run without their agent, and which node holds each ingress address. The
//! probe thread writes these changes at once, without a full sync of the tables.

use std::net::IpAddr;

use aya::maps::{HashMap, MapData};
use skep_ebpf_common::{Address, HolderValue, MARK_FADES_S, MARK_GONE, MARK_SILENT};

use super::{Datapath, DatapathError};
use crate::core::contents::address;
use crate::io::table;

/// Handles of its own to the pinned maps of marks and holders, to be used on whatever thread. What it wrote stays in the
/// kernel when it is dropped.
pub struct Liveness {
    marks: HashMap<MapData, u32, u32>,
    holders: HashMap<MapData, Address, HolderValue>,
}

impl std::fmt::Debug for Liveness {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Liveness").finish_non_exhaustive()
    }
}

impl Datapath {
    /// Handles by which marks and holders are written while the data plane itself is busy.
    ///
    /// # Errors
    /// When the pinned maps cannot be opened.
    pub fn liveness(&self) -> Result<Liveness, DatapathError> {
        Ok(Liveness {
            marks: table::open_pinned(&self.pins, "MARKS")?,
            holders: table::open_pinned(&self.pins, "HOLDERS")?,
        })
    }

    /// The clock of [`Liveness::hold`]: CLOCK_MONOTONIC in nanoseconds.
    ///
    /// # Errors
    /// When the clock cannot be read.
    pub fn monotonic_ns() -> Result<u64, DatapathError> {
        // 64 bits of nanoseconds are 584 years of uptime.
        Ok(Self::now()?.as_nanos() as u64)
    }
}

impl Liveness {
    /// Look-ups skip the tasks of a node that is not alive, and its flows are refused. Marks outlive the agent: what
    /// [`Liveness::marked`] says and no probe confirms is to be taken back.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn mark(&mut self, node: u32, alive: bool) -> Result<(), DatapathError> {
        if !alive {
            return Ok(table::insert(&mut self.marks, "MARKS", node, MARK_GONE)?);
        }
        if self.marked()?.contains(&node) {
            let faded_s = Datapath::now()?.as_secs() as u32 + MARK_FADES_S;
            table::insert(&mut self.marks, "MARKS", node, faded_s)?;
        }
        Ok(())
    }

    /// The agent of a node does not answer, but its kernel does: its tasks get new flows only if no other task can, and
    /// their old flows go on.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn silent(&mut self, node: u32) -> Result<(), DatapathError> {
        Ok(table::insert(&mut self.marks, "MARKS", node, MARK_SILENT)?)
    }

    /// The nodes that are marked now.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn marked(&self) -> Result<std::collections::BTreeSet<u32>, DatapathError> {
        let nodes = table::keys(&self.marks, "MARKS")?.into_iter();
        let is_marked = |node: &u32| {
            self.marks
                .get(node, 0)
                .is_ok_and(|mark| matches!(mark, MARK_GONE | MARK_SILENT))
        };
        Ok(nodes.filter(is_marked).collect())
    }

    /// `holder`: through whom replies of the address leave; `None`: nobody is known. `until_ns`: CLOCK_MONOTONIC until which
    /// this node answers ARP for it, see [`Datapath::monotonic_ns`]; `None`: it does not. To be said again within
    /// [`skep_ebpf_common::HOLDER_IS_OLD_S`]: later replies leave through the node that the client came in through.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn hold(
        &mut self,
        address: IpAddr,
        holder: Option<u32>,
        until_ns: Option<u64>,
    ) -> Result<(), DatapathError> {
        let value = HolderValue {
            node: holder.unwrap_or(0),
            told_s: Datapath::now()?.as_secs() as u32,
            until_ns: until_ns.unwrap_or(0),
        };
        Ok(table::insert(
            &mut self.holders,
            "HOLDERS",
            self::address(address),
            value,
        )?)
    }

    /// Like [`Self::hold`], while the network may still route the address to another node. Each reply leaves through the node that
    /// received the client's last packet.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn hold_in_transit(&mut self, address: IpAddr, until_ns: Option<u64>) -> Result<(), DatapathError> {
        // The programs ignore a holder whose `told_s` is old.
        let value = HolderValue {
            node: 0,
            told_s: 0,
            until_ns: until_ns.unwrap_or(0),
        };
        Ok(table::insert(
            &mut self.holders,
            "HOLDERS",
            self::address(address),
            value,
        )?)
    }

    /// The address belongs to the swarm no more.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn forget(&mut self, address: IpAddr) -> Result<(), DatapathError> {
        Ok(table::remove(
            &mut self.holders,
            "HOLDERS",
            &self::address(address),
        )?)
    }
}
