//! Maintains the flow tables. Removes closed and expired flows, and evicts flows from a full table. Also reports how full the tables
//! are, and counts a task's open connections. `ebpf/common/src/state.rs` has the idle timeouts, `core/room.rs` chooses the flows to
//! evict, and `io/flows.rs` reads the maps.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use skep_ebpf_common::state::{TCP, is_open, lifetime_s};
use skep_ebpf_common::{FLOW_MESH, FLOW_VIP, FlowKey, FlowValue};

use super::{Datapath, DatapathError};
use crate::core::contents::address;
use crate::core::room::{self, Held};
use crate::io::flows::{ESTABLISHED, FlowTable, HalfOpenTables, Pressure};
use crate::tables::{FlowReport, FlowUsage, TableUsage};

/// The flow tables, through handles of their own: reading a full one takes a while, and whoever does that (on a thread that
/// may block) keeps nobody from the rest of the data plane.
#[derive(Debug)]
pub struct FlowTables {
    pub(super) established: FlowTable,
    pub(super) half_open: HalfOpenTables,
    pressure: Pressure,
}

impl FlowTables {
    pub(super) fn open(pins: &Path) -> Result<Self, DatapathError> {
        Ok(Self {
            established: FlowTable::open(pins, ESTABLISHED)?,
            half_open: HalfOpenTables::open(pins)?,
            pressure: Pressure::open(pins)?,
        })
    }

    /// Number of established flows towards a task's address that this node holds: mesh flows of its own tasks, and VIP
    /// flows of its own clients to any task.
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

    /// Whether a flow found no room in the last few seconds. Then [`Self::collect`] should run soon: such a flow waits among the
    /// half-open ones, where a flood can evict it.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn is_pressed(&self, now: Duration) -> Result<bool, DatapathError> {
        const LATELY_S: u64 = 2;
        let last_s = u64::from(self.pressure.last_s()?);
        Ok(last_s != 0 && now.as_secs() <= last_s + LATELY_S)
    }

    /// Removes flows that are over or idle for too long, and makes room if the table of established flows is still full. `now` is
    /// CLOCK_MONOTONIC, see [`Datapath::now`].
    ///
    /// # Errors
    /// When a flow table cannot be read or written.
    pub fn collect(&self, now: Duration) -> Result<FlowReport, DatapathError> {
        let now_s = now.as_secs() as u32;
        let (established, expired) = expire(&self.established, now_s, |_, _| {})?;
        let mut report = FlowReport {
            established,
            limit: self.established.limit(),
            expired,
            ..FlowReport::default()
        };
        // A UDP flow moves with its client's next packet, or is a single question.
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
        if room::is_full(established as usize + waiting.len(), report.limit as usize) {
            report.evicted = self.make_room(&waiting, now_s)?;
            report.established = established.saturating_sub(report.evicted);
        }
        waiting.sort_by_key(|key| key.kind != FLOW_VIP);
        for key in &waiting {
            let moved = u64::from(self.half_open.of(key).promote(key, &self.established)?);
            report.established += moved;
            report.half_open -= moved;
        }
        Ok(report)
    }

    /// Returns how many flows gave way.
    fn make_room(&self, waiting: &[FlowKey], now_s: u32) -> Result<u64, DatapathError> {
        let mut held = Vec::new();
        self.established.walk(|key, value| {
            let silent_s = now_s.saturating_sub(value.last_seen_s);
            held.push(Held { key, silent_s });
        })?;
        let mut evicted = 0;
        for flow in room::giving_way(held, waiting, self.established.limit() as usize) {
            // An idle flow that has just woken up stays.
            let is_silent = |value: &FlowValue| now_s.saturating_sub(value.last_seen_s) >= flow.silent_s / 2;
            evicted += u64::from(self.established.remove_if(&flow.key, is_silent)?);
        }
        Ok(evicted)
    }

    /// How full the tables are, by counting.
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

/// Removes the flows whose time is over, and shows the others to `stays`. Returns how many stay and how many went.
fn expire(
    table: &FlowTable,
    now_s: u32,
    mut stays: impl FnMut(&FlowKey, &FlowValue),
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
            stays(&key, &value);
        }
    })?;
    let mut removed = 0;
    for key in &old {
        removed += u64::from(table.remove_if(key, |value| expired(key, value))?);
    }
    Ok((found - removed, removed))
}

impl Datapath {
    /// Handles to the flow tables; they outlive this value.
    ///
    /// # Errors
    /// When the pinned maps cannot be opened.
    pub fn flow_tables(&self) -> Result<FlowTables, DatapathError> {
        FlowTables::open(&self.pins)
    }

    /// Time as flows are stamped with it: CLOCK_MONOTONIC.
    ///
    /// # Errors
    /// When the clock cannot be read.
    pub fn now() -> Result<Duration, DatapathError> {
        let now =
            clock_gettime(ClockId::CLOCK_MONOTONIC).map_err(|errno| DatapathError::Clock(errno.into()))?;
        Ok(Duration::from(now))
    }
}
