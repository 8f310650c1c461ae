//! Samples the flows on this node while `skep flows` runs. Loads the sampling programs, reads their samples,
//! and removes the programs again. `ebpf/programs/src/bin/datapath/flow_monitor.rs` decides which packets are
//! sampled.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use aya::Ebpf;
use aya::maps::{Map, MapData, MapError, ProgramArray, RingBuf};
use skep_common::chain;
use skep_ebpf_common::maps::{SAMPLE_WINDOW, SAMPLERS, SAMPLES};
use skep_ebpf_common::{Address, DropReason, SAMPLER_V4, SAMPLER_V6, Sample};

use super::{Datapath, DatapathError};
use crate::core::map_contents::ip_address;
use crate::io::program_loader;
use crate::io::raw_map::from_bytes;
use crate::io::test_run::run_on_each_cpu;
use crate::io::typed_map::{ArrayMap, MapsError, TypedMap, is_absent};

/// A sample of one connection's packets in one direction.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FlowSample {
    /// Source and destination before translation. `None` if the packet was dropped before its headers were
    /// parsed.
    pub endpoints: Option<(SocketAddr, SocketAddr)>,
    /// The task that was chosen for a virtual IP or a published port.
    pub task: Option<SocketAddr>,
    /// The network's VNI, or 0 if it is unknown.
    pub network: u32,
    /// The receiving interface.
    pub ifindex: u32,
    /// The index of the entry node, if the packets are for a published port.
    pub entry: u32,
    /// Number of the IP protocol.
    pub protocol: u8,
    pub dropped: Option<DropReason>,
    /// Whether the packets are TCP resets that mean "connection refused".
    pub refuses: bool,
    /// Whether the packets are TCP SYNs or echo requests.
    pub opens: bool,
    /// Whether the packets go from the server to the client. `None` if network policy does not track them.
    pub is_reply: Option<bool>,
    /// The drop reason that a rule in audit mode would have caused.
    pub audited: Option<DropReason>,
    pub packets: u64,
    pub bytes: u64,
}

/// A guard that keeps packet sampling enabled. Dropping the guard stops the sampling.
pub struct Watch {
    programs: ProgramArray<MapData>,
    samples: RingBuf<MapData>,
    /// The number of the sampling window. Each read starts a new window, whose first packets are all
    /// reported.
    window: ArrayMap<u32>,
    alive_token: Weak<()>,
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

impl Datapath {
    /// Starts sampling. Only one watch may exist at a time, because all watches would consume the same ring
    /// buffer.
    ///
    /// # Errors
    /// When the kernel refuses the programs.
    pub fn watch(&mut self) -> Result<Watch, DatapathError> {
        let window = duplicate_handle(&self.object, SAMPLE_WINDOW.name())?;
        // If a later step fails, `watch` is dropped, which stops the sampling.
        let mut watch = Watch {
            programs: duplicate_handle(&self.object, SAMPLERS.name())?,
            samples: duplicate_handle(&self.object, SAMPLES.name())?,
            window: TypedMap::new(SAMPLE_WINDOW, window),
            alive_token: Arc::downgrade(&self.alive_token),
        };
        // Only the sampling programs clear a CPU's scratch data. So a CPU's first sample can mix several
        // packets. Cause that sample now, and discard it with the unread samples of the previous watch.
        for (name, slot) in [("sample_flow", SAMPLER_V4), ("sample_flow_v6", SAMPLER_V6)] {
            let programs = &mut watch.programs;
            program_loader::load_into_slot(&mut self.object, name, slot, programs, run_on_each_cpu)?;
        }
        watch.read(drop)?;
        Ok(watch)
    }
}

/// Opens another handle to a map, for the watch to own.
fn duplicate_handle<M: TryFrom<Map, Error = MapError>>(
    object: &Ebpf,
    name: &'static str,
) -> Result<M, MapsError> {
    let reopen = |data: &MapData| data.info().and_then(|info| MapData::from_id(info.id()));
    let map = match object.map(name) {
        Some(Map::ProgramArray(data)) => reopen(data).map(Map::ProgramArray),
        Some(Map::RingBuf(data)) => reopen(data).map(Map::RingBuf),
        Some(Map::Array(data)) => reopen(data).map(Map::Array),
        _ => return Err(MapsError::Missing(name)),
    };
    map.and_then(M::try_from)
        .map_err(|source| MapsError::Open { map: name, source })
}

impl Watch {
    /// Whether the data plane was closed or reopened. Drop this watch before starting another, because both
    /// may use the same program slots.
    pub fn is_stale(&self) -> bool {
        self.alive_token.strong_count() == 0
    }

    /// Calls `each` for every sample since the last read.
    ///
    /// # Errors
    /// When the next sampling window cannot be started. The programs then report fewer packets.
    pub fn read(&mut self, mut each: impl FnMut(FlowSample)) -> Result<(), DatapathError> {
        self.window.increment(0)?;
        while let Some(record) = self.samples.next() {
            each(decode(&from_bytes(&record)));
        }
        Ok(())
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        for slot in [SAMPLER_V4, SAMPLER_V6] {
            if let Err(error) = self.programs.clear_index(&slot)
                && !is_absent(&error)
            {
                tracing::warn!(error = %chain(&error), "cannot stop packet sampling");
            }
        }
    }
}

pub(super) fn decode(sample: &Sample) -> FlowSample {
    let end = |address: Address, port_be: u16| SocketAddr::new(ip_address(address), u16::from_be(port_be));
    let non_zero = |address: Address| (!address.is_none()).then_some(address);
    FlowSample {
        endpoints: non_zero(sample.source).map(|source| {
            let destination = end(sample.destination, sample.destination_port_be);
            (end(source, sample.source_port_be), destination)
        }),
        task: non_zero(sample.task).map(|task| end(task, sample.task_port_be)),
        network: sample.network,
        ifindex: sample.ifindex,
        entry: sample.entry,
        protocol: sample.protocol,
        dropped: DropReason::from_number(u32::from(sample.dropped)),
        refuses: sample.refuses != 0,
        opens: sample.opens != 0,
        is_reply: (sample.role != 0).then_some(sample.role == Sample::REPLY),
        audited: DropReason::from_number(u32::from(sample.audited)),
        packets: sample.packets.into(),
        bytes: sample.bytes.into(),
    }
}
