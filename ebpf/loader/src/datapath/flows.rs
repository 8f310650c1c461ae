//! Maintains the flow tables. Removes closed and expired flows, and evicts flows from a full table. Also
//! reports how full the tables are, and counts a task's open connections. `ebpf/common/src/flow_state.rs` has
//! the idle timeouts, `core/flow_eviction.rs` chooses the flows to evict, and `io/flows.rs` reads the maps.

use std::net::IpAddr;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use skep_ebpf_common::flow_state::{TCP, is_open, lifetime_s};
use skep_ebpf_common::{
    FLOW_MESH, FlowFlags, FlowKey, FlowValue, MESH_OVERFLOW_SLOT, Setting, VIP_OVERFLOW_SLOT, maps,
};

use super::{Datapath, DatapathError};
use crate::core::flow_eviction::{self, Candidate};
use crate::core::map_contents::address;
use crate::io::flows::{FlowTable, usage};
use crate::io::raw_map::RawMap;
use crate::io::typed_map::PerCpuCounters;
use crate::tables::{FlowReport, FlowUsage, TableUsage};

/// Separate handles to the flow tables. Reading a full table is slow, so it can run on a blocking thread
/// without delaying [`Datapath::sync`].
#[derive(Debug)]
pub struct FlowTables {
    pub(super) established: FlowTable,
    waiting: [FlowTable; 2],
    finished: [FlowTable; 4],
    settings: RawMap<u32, u32>,
    drops: PerCpuCounters,
}

impl FlowTables {
    /// The tables of waiting flows, and then those of finished flows.
    pub(super) fn others(&self) -> impl Iterator<Item = &FlowTable> {
        self.waiting.iter().chain(&self.finished)
    }

    /// Looks up a flow in all tables. The established table is last, because open flows move there.
    pub(super) fn get(&self, key: &FlowKey) -> Result<Option<FlowValue>, DatapathError> {
        let tables = self.others().chain([&self.established]);
        let mut found = tables.filter_map(|table| table.get(key).transpose());
        Ok(found.next().transpose()?)
    }

    /// The LRU table that takes a flow between containers if no other table has space.
    pub(super) fn container_overflow(&self) -> &FlowTable {
        let [.., finished_vip] = &self.finished;
        finished_vip
    }

    /// Counts this node's established flows to a task. These are the flows from local clients through a
    /// virtual IP and, if the task is local, its routing mesh flows.
    ///
    /// # Errors
    /// When the flow table cannot be read.
    pub fn established_to(&self, vni: u32, address: IpAddr) -> Result<u64, DatapathError> {
        let task = self::address(address);
        let mut count = 0;
        self.established.walk(|key, value| {
            let to = if key.kind == FLOW_MESH {
                key.server
            } else {
                value.task
            };
            count += u64::from(key.network == vni && to == task && is_open(&value));
        })?;
        Ok(count)
    }

    /// Whether a flow recently failed to fit into the table of established flows. If so, [`Self::collect`]
    /// should run soon: until then the flow may be in an LRU table, where a flood can evict it.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn is_under_pressure(&self, now: Duration) -> Result<bool, DatapathError> {
        const RECENT_S: u64 = 2;
        let last_s = u64::from(self.settings.get(&(Setting::FlowPressure as u32))?.unwrap_or(0));
        Ok(last_s != 0 && now.as_secs() <= last_s + RECENT_S)
    }

    /// Removes expired flows, and evicts flows if the established table is still full. `now` is
    /// [`Datapath::now`].
    ///
    /// # Errors
    /// When a flow table cannot be read or written.
    pub fn collect(&self, now: Duration) -> Result<FlowReport, DatapathError> {
        let now_s = now.as_secs() as u32;
        let (established, expired) = expire(&self.established, now_s, |_, _| {})?;
        let mut report = FlowReport {
            established,
            limit: self.established.max_entries(),
            expired,
            ..FlowReport::default()
        };
        // Collect the open TCP flows that did not fit into the established table, to move them there below.
        // UDP flows are left out, because the eBPF programs move them when the client sends its next packet.
        let mut pending = Vec::new();
        for table in self.others() {
            let (left, expired) = expire(table, now_s, |key, value| {
                if key.protocol == TCP && is_open(value) {
                    pending.push((*key, table));
                }
            })?;
            report.others += left;
            report.expired += expired;
        }
        if flow_eviction::is_full(established as usize + pending.len(), report.limit as usize) {
            let keys = Vec::from_iter(pending.iter().map(|(key, _)| *key));
            report.evicted = self.evict(&keys, now_s)?;
            report.established = established.saturating_sub(report.evicted);
        }
        pending.sort_by_key(|(key, _)| key.kind == FLOW_MESH);
        for (key, table) in &pending {
            let moved = u64::from(table.promote(key, &self.established)?);
            report.established += moved;
            report.others -= moved;
        }
        Ok(report)
    }

    /// Evicts established flows to free space for the `pending` flows. Returns how many were evicted.
    fn evict(&self, pending: &[FlowKey], now_s: u32) -> Result<u64, DatapathError> {
        let mut candidates = Vec::new();
        self.established.walk(|key, value| {
            let idle_s = now_s.saturating_sub(value.last_seen_s);
            let is_reversed = value.flags.contains(FlowFlags::REVERSED);
            candidates.push(Candidate {
                key,
                idle_s,
                is_reversed,
            });
        })?;
        let mut evicted = 0;
        let limit = self.established.max_entries() as usize;
        for flow in flow_eviction::select_victims(candidates, pending, limit) {
            // Keep a flow that has become active since the scan.
            let is_idle = |value: &FlowValue| now_s.saturating_sub(value.last_seen_s) >= flow.idle_s / 2;
            evicted += u64::from(self.established.remove_if(&flow.key, is_idle)?);
        }
        Ok(evicted)
    }

    /// Counts the entries of the tables.
    ///
    /// # Errors
    /// When a flow table cannot be read.
    pub fn usage(&self) -> Result<FlowUsage, DatapathError> {
        let [waiting_mesh, waiting_vip] = &self.waiting;
        let waiting = |table: &FlowTable, slot| -> Result<TableUsage, DatapathError> {
            Ok(TableUsage {
                overflows: Some(self.drops.sum(slot)?),
                ..usage(std::slice::from_ref(table))?
            })
        };
        Ok(FlowUsage {
            established: usage(std::slice::from_ref(&self.established))?,
            waiting_mesh: waiting(waiting_mesh, MESH_OVERFLOW_SLOT)?,
            waiting_vip: waiting(waiting_vip, VIP_OVERFLOW_SLOT)?,
            finished: usage(&self.finished)?,
        })
    }
}

/// Removes expired flows, and calls `on_live` for the others. Returns the numbers of remaining and removed
/// flows.
fn expire(
    table: &FlowTable,
    now_s: u32,
    mut on_live: impl FnMut(&FlowKey, &FlowValue),
) -> Result<(u64, u64), DatapathError> {
    let expired = |key: &FlowKey, value: &FlowValue| {
        now_s.saturating_sub(value.last_seen_s) > lifetime_s(key.protocol, value)
    };
    let mut found = 0;
    let mut old = Vec::new();
    table.walk(|key, value| {
        found += 1;
        if expired(&key, &value) {
            old.push(key);
        } else {
            on_live(&key, &value);
        }
    })?;
    let mut removed = 0;
    for key in &old {
        removed += u64::from(table.remove_if(key, |value| expired(key, value))?);
    }
    Ok((found - removed, removed))
}

impl Datapath {
    /// Opens handles to the flow tables. The handles may outlive this `Datapath`.
    ///
    /// # Errors
    /// When the pinned maps cannot be opened.
    pub fn flow_tables(&self) -> Result<FlowTables, DatapathError> {
        let open = |map| FlowTable::open(&self.pins, map);
        Ok(FlowTables {
            established: open(maps::FLOWS)?,
            waiting: [open(maps::WAITING_MESH)?, open(maps::WAITING_VIP)?],
            finished: [
                open(maps::FINISHED_TCP)?,
                open(maps::FINISHED_UDP)?,
                open(maps::UDP_OVER_QUOTA)?,
                open(maps::FINISHED_VIP)?,
            ],
            settings: RawMap::open(&self.pins, maps::SETTINGS)?,
            drops: PerCpuCounters::open_pinned_counters(&self.pins, maps::DROPS)?,
        })
    }

    /// Reads CLOCK_MONOTONIC, the clock of the flows' timestamps.
    ///
    /// # Errors
    /// When the clock cannot be read.
    pub fn now() -> Result<Duration, DatapathError> {
        let now =
            clock_gettime(ClockId::CLOCK_MONOTONIC).map_err(|errno| DatapathError::Clock(errno.into()))?;
        Ok(Duration::from(now))
    }
}
