//! Replaces a full map by a larger one. Most swarms need a small part of the limits, and a map takes memory even
//! while it is empty.
//!
//! Only the agent writes the maps that grow. The copy therefore equals the old map until the next write, and
//! old and new programs decide alike while they are replaced one by one. All other maps stay, with their flows.

use std::sync::Arc;

use skep_ebpf_common::{CONTAINER_V6, maps};

use super::{Datapath, DatapathError};
use crate::io::raw_map::RawMap;

impl Datapath {
    /// Handles the error of a sync. Returns it, unless a map was full and has grown.
    pub(super) fn grow(&mut self, error: DatapathError) -> Result<(), DatapathError> {
        let DatapathError::Maps(cause) = &error else {
            return Err(error);
        };
        match cause.full_map() {
            Some(map) if self.maps.grow(map, &self.pins)? => {
                tracing::info!(map, "an eBPF map has grown");
                self.has_grown = true;
                Ok(())
            }
            _ => Err(error),
        }
    }

    /// Loads the programs again if a map has grown. No map may be written before this has succeeded.
    pub(super) fn follow_growth(&mut self) -> Result<(), DatapathError> {
        if !self.has_grown {
            return Ok(());
        }
        // An earlier agent's IPv6 programs would keep the old map.
        self.has_ipv6 |= RawMap::open(&self.pins, maps::PROGRAMS)?
            .get(&CONTAINER_V6)?
            .is_some();
        self.reload()?;
        self.sockets.clear();
        self.take_over_sockets();
        // The sampling programs have the old map, too.
        self.alive_token = Arc::default();
        self.has_grown = false;
        Ok(())
    }
}
