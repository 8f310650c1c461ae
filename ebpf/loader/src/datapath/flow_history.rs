//! Reads the kinds of traffic that the programs record for `skep flows --since`. See
//! `ebpf/programs/src/flow_history.rs`.

use skep_ebpf_common::{Sample, Setting, maps};

use super::flow_sampling::{FlowSample, decode};
use super::{Datapath, DatapathError};
use crate::io::raw_map::RawMap;
use crate::io::typed_map::ArrayMap;

/// Separate handles to the maps of the history. The maps are pinned, so the programs go on recording while no
/// agent runs.
pub struct TrafficKinds {
    kinds: RawMap<Sample, u32>,
    settings: ArrayMap<u32>,
}

impl std::fmt::Debug for TrafficKinds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TrafficKinds").finish_non_exhaustive()
    }
}

impl TrafficKinds {
    /// Starts a period, in which the programs record each kind once. The first period starts the recording.
    ///
    /// # Errors
    /// When the map cannot be read or written.
    pub fn begin_period(&mut self) -> Result<(), DatapathError> {
        Ok(self.settings.increment(Setting::HistoryPeriod as u32)?)
    }

    /// Stops the recording, and discards the recorded kinds.
    ///
    /// # Errors
    /// When the maps cannot be read or written.
    pub fn turn_off(&mut self) -> Result<(), DatapathError> {
        self.settings.write(Setting::HistoryPeriod as u32, &[0])?;
        self.take().map(drop)
    }

    /// Removes and returns the recorded kinds. They have no counts of packets and bytes.
    ///
    /// # Errors
    /// When the map cannot be read or written.
    pub fn take(&mut self) -> Result<Vec<FlowSample>, DatapathError> {
        let mut kinds = Vec::new();
        self.kinds.walk(|kind, _| kinds.push(kind))?;
        for kind in &kinds {
            self.kinds.remove(kind)?;
        }
        Ok(kinds.iter().map(decode).collect())
    }
}

impl Datapath {
    /// Opens handles to the maps of the history. The handles may outlive this `Datapath`.
    ///
    /// # Errors
    /// When the pinned maps cannot be opened.
    pub fn traffic_kinds(&self) -> Result<TrafficKinds, DatapathError> {
        Ok(TrafficKinds {
            kinds: RawMap::open(&self.pins, maps::HISTORY)?,
            settings: ArrayMap::open_pinned_array(&self.pins, maps::SETTINGS)?,
        })
    }
}
