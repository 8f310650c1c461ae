//! Reports who talks to whom on this node while `skep flows` runs: loads the programs that report packets, reads their reports, and
//! removes the programs again. See `ebpf/programs/src/bin/datapath/watch.rs` for which packets are reported.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};

use aya::Ebpf;
use aya::maps::{Array, Map, MapData, MapError, ProgramArray, RingBuf};
use skep_ebpf_common::{Address, DropReason, Sample, WATCH_V4, WATCH_V6};
use skep_plumbing::chain;

use super::{Datapath, DatapathError};
use crate::io::object;
use crate::io::raw_map::from_bytes;
use crate::io::table::{MapsError, is_absent};

const PLACES: &str = "WATCH";
const SAMPLES: &str = "SAMPLES";
const PIECE: &str = "PIECE";

/// Packets that were alike: of one connection, in one direction.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seen {
    /// As they arrived. `None`: they were dropped before anybody read their headers.
    pub ends: Option<(SocketAddr, SocketAddr)>,
    /// The task that was chosen for a virtual IP or a published port.
    pub task: Option<SocketAddr>,
    /// VNI; 0: not known.
    pub network: u32,
    /// Interface on which they came.
    pub ifindex: u32,
    /// Of packets to a published port: index of the node that the client dialed.
    pub entry: u32,
    /// Number of the IP protocol.
    pub protocol: u8,
    pub dropped: Option<DropReason>,
    /// With them, the sender refused connections, because nobody listens on its port.
    pub refuses: bool,
    pub packets: u64,
    pub bytes: u64,
}

/// While it lives, the programs tell about packets.
pub struct Watch {
    places: ProgramArray<MapData>,
    samples: RingBuf<MapData>,
    /// The programs tell of the first packets of each piece of time. It is over when they are read.
    piece: Array<MapData, u32>,
    life: Weak<()>,
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

impl Datapath {
    /// Begins to watch. Only one can do so at a time: a second one would take the packets from the first.
    ///
    /// # Errors
    /// When the kernel refuses the programs.
    pub fn watch(&mut self) -> Result<Watch, DatapathError> {
        let places = own_handle(&self.object, PLACES)?.try_into();
        let mut places: ProgramArray<MapData> = places.map_err(|source| open(PLACES, source))?;
        let samples = own_handle(&self.object, SAMPLES)?.try_into();
        let mut samples: RingBuf<MapData> = samples.map_err(|source| open(SAMPLES, source))?;
        // What nobody read before the last watch ended.
        while samples.next().is_some() {}
        let piece = own_handle(&self.object, PIECE)?.try_into();
        let piece = piece.map_err(|source| open(PIECE, source))?;
        object::put_in(&mut self.object, "watch", WATCH_V4, &mut places)?;
        let watch = Watch {
            places,
            samples,
            piece,
            life: Arc::downgrade(&self.life),
        };
        // From here on, an error ends what has begun.
        let mut places = own_handle(&self.object, PLACES)?
            .try_into()
            .map_err(|source| open(PLACES, source))?;
        object::put_in(&mut self.object, "watch_v6", WATCH_V6, &mut places)?;
        Ok(watch)
    }
}

/// Another way to a map, which is closed with the watch.
fn own_handle(object: &Ebpf, name: &'static str) -> Result<Map, DatapathError> {
    let map = object.map(name).ok_or(MapsError::Missing(name))?;
    let again = |data: &MapData| {
        let found = data.info().and_then(|info| MapData::from_id(info.id()));
        found.map_err(|source| open(name, source))
    };
    match map {
        Map::ProgramArray(data) => Ok(Map::ProgramArray(again(data)?)),
        Map::RingBuf(data) => Ok(Map::RingBuf(again(data)?)),
        Map::Array(data) => Ok(Map::Array(again(data)?)),
        _ => Err(MapsError::Missing(name).into()),
    }
}

fn open(map: &'static str, source: MapError) -> DatapathError {
    MapsError::Open { map, source }.into()
}

impl Watch {
    /// The data plane was closed or opened again. Drop this watch first, then begin another: both may use the same programs.
    pub fn is_over(&self) -> bool {
        self.life.strong_count() == 0
    }

    /// Gives everything that was said since the last time to `each`.
    ///
    /// # Errors
    /// When the kernel refuses to begin the next piece of time: then the programs tell of fewer packets.
    pub fn read(&mut self, mut each: impl FnMut(Seen)) -> Result<(), DatapathError> {
        let piece = self.piece.get(&0, 0);
        let piece = piece.map_err(|source| MapsError::Read { map: PIECE, source })?;
        let begun = self.piece.set(0, piece.wrapping_add(1), 0);
        begun.map_err(|source| MapsError::Write { map: PIECE, source })?;
        while let Some(said) = self.samples.next() {
            each(seen(&from_bytes(&said)));
        }
        Ok(())
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        for place in [WATCH_V4, WATCH_V6] {
            match self.places.clear_index(&place) {
                Ok(()) => {}
                Err(error) if is_absent(&error) => {}
                Err(error) => tracing::warn!(error = %chain(&error), "the programs go on telling of packets"),
            }
        }
    }
}

fn seen(sample: &Sample) -> Seen {
    let end = |address: Address, port_be: u16| SocketAddr::new(ip(address), u16::from_be(port_be));
    let has = |address: Address| (!address.is_none()).then_some(address);
    Seen {
        ends: has(sample.source).map(|source| {
            let destination = end(sample.destination, sample.destination_port_be);
            (end(source, sample.source_port_be), destination)
        }),
        task: has(sample.task).map(|task| end(task, sample.task_port_be)),
        network: sample.network,
        ifindex: sample.ifindex,
        entry: sample.entry,
        protocol: sample.protocol,
        dropped: DropReason::from_number(u32::from(sample.dropped)),
        refuses: sample.refuses != 0,
        packets: sample.packets.into(),
        bytes: sample.bytes.into(),
    }
}

fn ip(address: Address) -> IpAddr {
    IpAddr::from(address.to_bytes()).to_canonical()
}
