//! Reads, counts and removes entries of the flow tables in the kernel. See `datapath/flows.rs` for when flows
//! expire.

use skep_ebpf_common::flow_state::is_open;
use skep_ebpf_common::{FlowKey, FlowValue};

use crate::io::raw_map::{AddOutcome, RawMap, RawMapError};
use crate::tables::TableUsage;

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
}

/// Counts the entries of these tables together.
pub fn usage(tables: &[FlowTable]) -> Result<TableUsage, RawMapError> {
    let mut usage = TableUsage::default();
    for table in tables {
        table.walk(|_, _| usage.used += 1)?;
        usage.limit += table.max_entries();
        usage.bytes += table.memory()?;
    }
    Ok(usage)
}
