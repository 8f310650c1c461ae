//! Reads the test packets that arrived with another node's source address. They show whether published ports
//! can use mode `dsr` on this network. `agent/network/src/floating_ip/core/dsr_check.rs` evaluates them.

use aya::maps::{Map, MapData, MapError, Queue};
use skep_ebpf_common::{FOREIGN_LENGTH, maps};

use super::{Datapath, DatapathError};
use crate::io::typed_map::MapsError;

const MAP: &str = maps::FOREIGN.name();

/// The queue of received datagrams that begin with [`skep_ebpf_common::FOREIGN_MAGIC`].
pub struct ForeignPackets(Queue<MapData, [u8; FOREIGN_LENGTH]>);

impl std::fmt::Debug for ForeignPackets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ForeignPackets").finish_non_exhaustive()
    }
}

impl Datapath {
    /// Opens a separate handle to the queue of test packets.
    ///
    /// # Errors
    /// When the map cannot be opened.
    pub fn foreign_packets(&self) -> Result<ForeignPackets, DatapathError> {
        let open = |source| MapsError::Open { map: MAP, source };
        let map = MapData::from_pin(self.pins.join(MAP)).map_err(open)?;
        let queue = Queue::try_from(Map::Queue(map)).map_err(open)?;
        Ok(ForeignPackets(queue))
    }
}

impl ForeignPackets {
    /// Pops the oldest packet, which starts with its IP header.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn take(&mut self) -> Result<Option<[u8; FOREIGN_LENGTH]>, DatapathError> {
        match self.0.pop(0) {
            Ok(packet) => Ok(Some(packet)),
            Err(MapError::ElementNotFound) => Ok(None),
            Err(source) => Err(MapsError::Read { map: MAP, source }.into()),
        }
    }
}
