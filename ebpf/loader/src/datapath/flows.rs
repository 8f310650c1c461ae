//! Maintains the flow tables. Removes closed and expired flows, and evicts flows from a full table. Also
//! reports how full the tables are, and counts a task's open connections. `ebpf/common/src/flow_state.rs` has
//! the idle timeouts, `core/flow_eviction.rs` chooses the flows to evict, and `io/flows.rs` reads the maps.

use std::net::IpAddr;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use skep_ebpf_common::flow_state::{TCP, is_open, lifetime_s};
use skep_ebpf_common::{FLOW_MESH, FLOW_REVERSED, FlowKey, FlowValue, Setting, maps};

use super::{Datapath, DatapathError};
use crate::core::flow_eviction::{self, Candidate};
use crate::core::map_contents::address;
use crate::io::flows::{FlowTable, HalfOpenTables};
use crate::io::raw_map::RawMap;
use crate::tables::{FlowReport, FlowUsage, TableUsage};

/// Separate handles to the flow tables. Reading a full table is slow, so it can run on a blocking thread
/// without delaying [`Datapath::sync`].
#[derive(Debug)]
pub struct FlowTables {
    pub(super) established: FlowTable,
    pub(super) half_open: HalfOpenTables,
    settings: RawMap<u32, u32>,
}

impl FlowTables {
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
    /// should run soon: until then the flow stays in a half-open table, where a flood can evict it.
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
        let mut waiting = Vec::new();
        for table in &self.half_open.0 {
            let (left, expired) = expire(table, now_s, |key, value| {
                if key.protocol == TCP && is_open(value) {
                    waiting.push(*key);
                }
            })?;
            report.half_open += left;
            report.expired += expired;
        }
        if flow_eviction::is_full(established as usize + waiting.len(), report.limit as usize) {
            report.evicted = self.evict(&waiting, now_s)?;
            report.established = established.saturating_sub(report.evicted);
        }
        waiting.sort_by_key(|key| key.kind == FLOW_MESH);
        for key in &waiting {
            let moved = u64::from(self.half_open.table_for(key).promote(key, &self.established)?);
            report.established += moved;
            report.half_open -= moved;
        }
        Ok(report)
    }

    /// Evicts established flows to free space for the `waiting` flows. Returns how many were evicted.
    fn evict(&self, waiting: &[FlowKey], now_s: u32) -> Result<u64, DatapathError> {
        let mut candidates = Vec::new();
        self.established.walk(|key, value| {
            let idle_s = now_s.saturating_sub(value.last_seen_s);
            let is_reversed = value.flags & FLOW_REVERSED != 0;
            candidates.push(Candidate {
                key,
                idle_s,
                is_reversed,
            });
        })?;
        let mut evicted = 0;
        let limit = self.established.max_entries() as usize;
        for flow in flow_eviction::select_victims(candidates, waiting, limit) {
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
        let mut half_open = TableUsage::default();
        for table in &self.half_open.0 {
            let usage = table.usage()?;
            half_open.used += usage.used;
            half_open.limit += usage.limit;
            half_open.bytes += usage.bytes;
        }
        Ok(FlowUsage {
            established: self.established.usage()?,
            half_open,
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
        Ok(FlowTables {
            established: FlowTable::open(&self.pins, maps::FLOWS)?,
            half_open: HalfOpenTables::open(&self.pins)?,
            settings: RawMap::open(&self.pins, maps::SETTINGS)?,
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
