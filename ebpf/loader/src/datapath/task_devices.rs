//! Records the tasks for which the programs reply to echo packets. No entry is ever removed here: the kernel
//! does that when the task's network namespace ends.

use aya::maps::{DevMapHash, MapData};
use skep_ebpf_common::maps::TASK_DEVICES;

use super::{Datapath, DatapathError};
use crate::io::typed_map::{MapsError, is_absent};

/// The index of `lo` in every network namespace (`LOOPBACK_IFINDEX` in net/flow.h).
const LOOPBACK: u32 = 1;

impl Datapath {
    /// Whether the programs reply for the task with this key.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn has_task(&mut self, key: u32) -> Result<bool, DatapathError> {
        let map = TASK_DEVICES.name();
        match self.task_devices()?.get(key, 0) {
            Ok(_) => Ok(true),
            Err(error) if is_absent(&error) => Ok(false),
            Err(source) => Err(MapsError::Read { map, source }.into()),
        }
    }

    /// Makes the programs reply for `key` while the calling thread's network namespace exists. Unlike the other
    /// methods, it must run in the task's namespace.
    ///
    /// # Errors
    /// When the map cannot be written.
    pub fn add_task(&mut self, key: u32) -> Result<(), DatapathError> {
        let added = self.task_devices()?.insert(key, LOOPBACK, None, 0);
        added.map_err(DatapathError::TaskDevice)
    }

    /// The map has no pin, so it is replaced with the object.
    fn task_devices(&mut self) -> Result<DevMapHash<&mut MapData>, MapsError> {
        let map = TASK_DEVICES.name();
        let found = self.object.map_mut(map).ok_or(MapsError::Missing(map))?;
        DevMapHash::try_from(found).map_err(|source| MapsError::Open { map, source })
    }
}
