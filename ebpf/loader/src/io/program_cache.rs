//! Pins the loaded eBPF programs, so that a restarted agent with the same build and constants need not load
//! them again.
//!
//! One hash covers both the build and the constants. The hash is stored as the name of an empty directory
//! beside the pins. The programs for IPv6 and `skep flows` are loaded later. They must share all maps with
//! the pinned programs, including the maps that have no pin.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use aya::maps::{MapData, MapError, MapInfo};
use aya::pin::PinError;
use aya::programs::{ProgramError, ProgramInfo};
use ring::digest::{Context, SHA256};
use skep_common::{FileError, chain};
use skep_ebpf_common::maps;

use crate::io::bpffs;

/// The name prefix of a cached program's pin.
const PROGRAM_PREFIX: &str = "program_";
/// The name prefix of the directory that records the hash.
const STAMP_PREFIX: &str = "build_";
/// The name prefix of a map's temporary pin.
const TEMPORARY_PREFIX: &str = "tmp_";

/// Why pinned programs cannot be used again.
#[derive(Debug, thiserror::Error)]
enum ReuseError {
    #[error(transparent)]
    Bpffs(#[from] FileError),
    #[error("read a pinned program: {}", chain(_0))]
    Program(#[from] ProgramError),
    #[error("open a map of a pinned program: {}", chain(_0))]
    Map(#[from] MapError),
    #[error("pin a map of a pinned program: {}", chain(_0))]
    Pin(#[from] PinError),
    #[error("a pinned program uses a map {0} that other programs would not share")]
    UnsharedMap(String),
}

/// The pin path of a cached program.
pub fn path(pins: &Path, program: &str) -> PathBuf {
    pins.join(format!("{PROGRAM_PREFIX}{program}"))
}

/// The path of a map's temporary pin. The next [`begin`] removes it.
pub fn temporary_pin(pins: &Path, map: &str) -> PathBuf {
    pins.join(format!("{TEMPORARY_PREFIX}{map}"))
}

/// Removes the pinned programs unless they match this object, these settings and the pinned maps. Attached
/// programs keep running.
///
/// Returns the names and temporary pins of the maps that the new object must share with the cached programs.
/// Call [`unpin_shared_maps`] after loading the object.
pub fn begin(pins: &Path, object: &[u8], settings: &str) -> Result<Vec<(&'static str, PathBuf)>, FileError> {
    let stamp = pins.join(stamp(object, settings));
    // A crashed agent may have left temporary pins.
    unpin_shared_maps(pins)?;
    if stamp.exists() {
        match pin_shared_maps(pins) {
            Ok(shared_maps) => return Ok(shared_maps),
            Err(error) => tracing::warn!(error = %chain(&error), "the eBPF programs are loaded again"),
        }
    }
    // Remove the pinned programs before replacing the directory that records their build's hash. A program is
    // thus never pinned beside the hash of another build.
    with_prefix(pins, PROGRAM_PREFIX)?.try_for_each(|pin| bpffs::remove(&pin))?;
    with_prefix(pins, STAMP_PREFIX)?.try_for_each(|old| bpffs::remove_directory(&old))?;
    bpffs::prepare(&stamp)?;
    Ok(Vec::new())
}

/// Removes the temporary pins that [`begin`] created.
pub fn unpin_shared_maps(pins: &Path) -> Result<(), FileError> {
    with_prefix(pins, TEMPORARY_PREFIX)?.try_for_each(|pin| bpffs::remove(&pin))
}

fn stamp(object: &[u8], settings: &str) -> String {
    let mut hash = Context::new(&SHA256);
    hash.update(object);
    hash.update(settings.as_bytes());
    format!("{STAMP_PREFIX}{}", hex::encode(&hash.finish().as_ref()[..16]))
}

fn with_prefix(pins: &Path, prefix: &'static str) -> Result<impl Iterator<Item = PathBuf>, FileError> {
    let names = bpffs::list(pins)?.into_iter();
    Ok(names
        .filter(move |name| name.starts_with(prefix))
        .map(|name| pins.join(name)))
}

/// Temporarily pins the unpinned maps of the cached programs, because aya can reuse a map only through a pin.
/// Removes the cached programs if they use a map that has been replaced.
fn pin_shared_maps(pins: &Path) -> Result<Vec<(&'static str, PathBuf)>, ReuseError> {
    let mut ids = BTreeSet::new();
    for pin in with_prefix(pins, PROGRAM_PREFIX)? {
        ids.extend(ProgramInfo::from_pin(pin)?.map_ids()?.unwrap_or_default());
    }
    // Collect the ids of the maps that have a pin. Maps must be compared by id, because a program may still
    // use a map whose pin was removed or replaced.
    let pinned: BTreeSet<u32> = maps::ALL
        .iter()
        .filter_map(|map| Some(MapInfo::from_pin(pins.join(map.name)).ok()?.id()))
        .collect();
    let mut shared_maps = BTreeMap::new();
    let mut is_outdated = false;
    for id in ids {
        let info = MapInfo::from_id(id)?;
        let name = info.name_as_str().unwrap_or_default();
        // Skip the constants (`.rodata`), because the cache's hash covers them and they never change. Also
        // skip maps that already have a pin.
        if name.starts_with(".rodata") || pinned.contains(&id) {
            continue;
        }
        match maps::ALL.iter().find(|map| map.kernel_name() == name) {
            Some(map) if map.is_pinned() => is_outdated = true,
            Some(map) if !shared_maps.contains_key(map.name) => {
                let pin = temporary_pin(pins, map.name);
                MapData::from_id(id)?.pin(&pin)?;
                shared_maps.insert(map.name, pin);
            }
            _ => return Err(ReuseError::UnsharedMap(name.to_string())),
        }
    }
    if is_outdated {
        with_prefix(pins, PROGRAM_PREFIX)?.try_for_each(|pin| bpffs::remove(&pin))?;
    }
    Ok(shared_maps.into_iter().collect())
}
