//! Reads, counts and removes entries of the flow tables in the kernel. See `datapath/flows.rs` for when flows
//! expire.

use std::path::Path;

use skep_ebpf_common::flow_state::{HalfOpen, is_open};
use skep_ebpf_common::map_spec::Map;
use skep_ebpf_common::maps::{HALF_OPEN, HALF_OPEN_UDP, HALF_OPEN_VIP, UDP_OVER_QUOTA};
use skep_ebpf_common::{FlowKey, FlowValue};

use crate::io::raw_map::{AddOutcome, RawMap, RawMapError};
use crate::tables::TableUsage;

/// The half-open tables, in the order of [`HalfOpen`], followed by the table for UDP flows that exceed their
/// sender's quota.
const HALF_OPEN_TABLES: [Map<FlowKey, FlowValue>; 4] =
    [HALF_OPEN, HALF_OPEN_UDP, HALF_OPEN_VIP, UDP_OVER_QUOTA];

/// One flow table in the kernel.
pub type FlowTable = RawMap<FlowKey, FlowValue>;

impl FlowTable {
    /// Removes a flow if it still meets `condition`. The flow may have been reopened since the caller read
    /// it.
    pub fn remove_if(
        &self,
        key: &FlowKey,
        condition: impl FnOnce(&FlowValue) -> bool,
    ) -> Result<bool, RawMapError> {
        if !self.get(key)?.is_some_and(|value| condition(&value)) {
            return Ok(false);
        }
        self.remove(key)
    }

    /// Moves a flow to the table of established flows, if the flow is still open and that table has space.
    /// Returns whether the flow moved.
    pub fn promote(&self, key: &FlowKey, established: &Self) -> Result<bool, RawMapError> {
        let Some(value) = self.get(key)?.filter(is_open) else {
            return Ok(false);
        };
        let added = established.add(key, &value)?;
        Ok(added == AddOutcome::Inserted && self.remove(key)?)
    }

    /// Counts the table's entries.
    pub fn usage(&self) -> Result<TableUsage, RawMapError> {
        let mut used = 0;
        self.walk(|_, _| used += 1)?;
        Ok(TableUsage {
            used,
            limit: self.max_entries(),
            bytes: self.memory()?,
        })
    }
}

/// The tables of half-open flows.
#[derive(Debug)]
pub struct HalfOpenTables(pub [FlowTable; 4]);

impl HalfOpenTables {
    pub fn open(pins: &Path) -> Result<Self, RawMapError> {
        let [connections, datagrams, inside, busy] = HALF_OPEN_TABLES.map(|map| FlowTable::open(pins, map));
        Ok(Self([connections?, datagrams?, inside?, busy?]))
    }

    /// Returns the half-open table for this flow's kind and protocol. Never returns `UDP_OVER_QUOTA`, the
    /// table for UDP flows that exceed their sender's quota.
    pub fn table_for(&self, key: &FlowKey) -> &FlowTable {
        &self.0[HalfOpen::of(key.kind, key.protocol) as usize]
    }
}
