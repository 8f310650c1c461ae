//! Reads and writes pinned maps through bpf(2) instead of aya. Also reads how much kernel memory a map takes.
//!
//! Scanning a flow table thus takes only a few system calls. This needs BPF_MAP_LOOKUP_BATCH (kernel 5.6),
//! which aya does not have.

use std::ffi::{c_int, c_long};
use std::io;
use std::marker::PhantomData;
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};

use aya::Pod;
use aya::maps::{MapData, MapError};
use skep_common::chain;
use skep_ebpf_common::map_spec::Map;

use crate::io::bpf_syscall::bpf;

/// Commands of bpf(2) (linux/bpf.h).
const LOOKUP: c_int = 1;
const UPDATE: c_int = 2;
const DELETE: c_int = 3;
const LOOKUP_BATCH: c_int = 24;
/// BPF_NOEXIST: insert only if the key is absent (linux/bpf.h).
const NOEXIST: u64 = 1;
/// The initial number of entries to read per system call. The kernel returns ENOSPC if a single hash bucket
/// has more entries than were requested.
const BATCH_SIZE: u32 = 4096;
const MAX_BATCH_SIZE: u32 = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum RawMapError {
    #[error("open map {path}: {}", chain(source))]
    Open { path: PathBuf, source: MapError },
    #[error("map {path} has keys of {} and values of {} bytes, not {} and {}", found.0, found.1, needed.0, needed.1)]
    Size {
        path: PathBuf,
        found: (u32, u32),
        needed: (u32, u32),
    },
    #[error("{operation} map {path}: {source}")]
    Call {
        operation: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("read the memory of map {path}: {source}")]
    Memory { path: PathBuf, source: io::Error },
}

/// An open map whose keys and values have the sizes of `K` and `V`.
#[derive(Debug)]
pub struct RawMap<K, V> {
    path: PathBuf,
    data: MapData,
    max_entries: u32,
    types: PhantomData<(K, V)>,
}

/// The result of [`RawMap::add`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddOutcome {
    Inserted,
    /// There is an entry with this key already.
    Exists,
    Full,
}

/// The part of `union bpf_attr` for single-entry commands.
#[repr(C)]
struct Element {
    map_fd: u32,
    pad: u32,
    key: u64,
    value: u64,
    flags: u64,
}

/// The part of `union bpf_attr` for batch commands.
#[repr(C)]
struct Batch {
    in_batch: u64,
    out_batch: u64,
    keys: u64,
    values: u64,
    count: u32,
    map_fd: u32,
    elem_flags: u64,
    flags: u64,
}

impl<K: Pod, V: Pod> RawMap<K, V> {
    /// Opens a pinned map. Fails if its keys and values do not have the sizes of `K` and `V`.
    pub fn open(pins: &Path, declared: Map<K, V>) -> Result<Self, RawMapError> {
        let path = pins.join(declared.name());
        let failed = |source| RawMapError::Open {
            path: path.clone(),
            source,
        };
        let data = MapData::from_pin(&path).map_err(failed)?;
        let info = data.info().map_err(failed)?;
        let found = (info.key_size(), info.value_size());
        let needed = declared.spec.entry_size;
        if found != needed {
            return Err(RawMapError::Size { path, found, needed });
        }
        Ok(Self {
            path,
            data,
            max_entries: info.max_entries(),
            types: PhantomData,
        })
    }

    pub fn max_entries(&self) -> u32 {
        self.max_entries
    }

    /// The map's kernel memory in bytes. Before Linux 6.4 (`map_mem_usage`), the kernel reports only an
    /// estimate, which does not depend on the map's contents.
    pub fn memory(&self) -> Result<u64, RawMapError> {
        let failed = |source| RawMapError::Memory {
            path: self.path.clone(),
            source,
        };
        let fdinfo =
            std::fs::read_to_string(format!("/proc/self/fdinfo/{}", self.raw_fd())).map_err(failed)?;
        fdinfo
            .lines()
            .find_map(|line| line.strip_prefix("memlock:"))
            .and_then(|bytes| bytes.trim().parse().ok())
            .ok_or_else(|| failed(io::ErrorKind::InvalidData.into()))
    }

    /// Calls `each` for all entries, in no particular order. Concurrent writes may be missed.
    pub fn walk(&self, mut each: impl FnMut(K, V)) -> Result<(), RawMapError> {
        let key_size = size_of::<K>();
        let value_size = size_of::<V>();
        let mut capacity = BATCH_SIZE;
        let mut keys = vec![0_u8; capacity as usize * key_size];
        let mut values = vec![0_u8; capacity as usize * value_size];
        let mut position: Option<u64> = None;
        loop {
            let mut next = 0_u64;
            let mut batch = Batch {
                in_batch: position.as_ref().map_or(0, |at| std::ptr::from_ref(at) as u64),
                out_batch: std::ptr::from_mut(&mut next) as u64,
                keys: keys.as_mut_ptr() as u64,
                values: values.as_mut_ptr() as u64,
                count: capacity,
                map_fd: self.raw_fd() as u32,
                elem_flags: 0,
                flags: 0,
            };
            // SAFETY: the buffers hold `capacity` keys and values; both positions are 8 bytes, of which hash
            // maps use 4.
            let result = unsafe { bpf(LOOKUP_BATCH, &mut batch) };
            let ended = match result {
                Ok(_) => false,
                Err(error) if error.raw_os_error() == Some(libc::ENOENT) => true,
                Err(error) if error.raw_os_error() == Some(libc::ENOSPC) && capacity < MAX_BATCH_SIZE => {
                    capacity *= 4;
                    keys.resize(capacity as usize * key_size, 0);
                    values.resize(capacity as usize * value_size, 0);
                    continue;
                }
                Err(source) => return Err(self.failed("read", source)),
            };
            let count = batch.count as usize;
            let keys = keys.chunks_exact(key_size);
            let values = values.chunks_exact(value_size);
            for (key, value) in keys.zip(values).take(count) {
                each(from_bytes(key), from_bytes(value));
            }
            if ended {
                return Ok(());
            }
            position = Some(next);
        }
    }

    /// Reads one entry.
    pub fn get(&self, key: &K) -> Result<Option<V>, RawMapError> {
        let mut value = vec![0_u8; size_of::<V>()];
        let mut element = self.element(key, value.as_mut_ptr() as u64, 0);
        // SAFETY: `open` has checked that the key and the value have the map's sizes.
        let exists = self.found("read", unsafe { bpf(LOOKUP, &mut element) })?;
        Ok(exists.then(|| from_bytes(&value)))
    }

    /// Writes an entry unless there is one with this key.
    pub fn add(&self, key: &K, value: &V) -> Result<AddOutcome, RawMapError> {
        let mut element = self.element(key, std::ptr::from_ref(value) as u64, NOEXIST);
        // SAFETY: `open` has checked that the key and the value have the map's sizes.
        match unsafe { bpf(UPDATE, &mut element) } {
            Ok(_) => Ok(AddOutcome::Inserted),
            Err(error) if error.raw_os_error() == Some(libc::EEXIST) => Ok(AddOutcome::Exists),
            Err(error) if error.raw_os_error() == Some(libc::E2BIG) => Ok(AddOutcome::Full),
            Err(source) => Err(self.failed("write", source)),
        }
    }

    /// Writes an entry, whether or not there is one with this key.
    pub fn set(&self, key: &K, value: &V) -> Result<(), RawMapError> {
        let mut element = self.element(key, std::ptr::from_ref(value) as u64, 0);
        // SAFETY: `open` has checked that the key and the value have the map's sizes.
        let written = unsafe { bpf(UPDATE, &mut element) };
        written.map(drop).map_err(|source| self.failed("write", source))
    }

    /// Removes an entry. Returns `false` if the key is absent.
    pub fn remove(&self, key: &K) -> Result<bool, RawMapError> {
        let mut element = self.element(key, 0, 0);
        // SAFETY: `open` has checked that the key has the map's key size.
        self.found("remove from", unsafe { bpf(DELETE, &mut element) })
    }

    fn element(&self, key: &K, value: u64, flags: u64) -> Element {
        Element {
            map_fd: self.raw_fd() as u32,
            pad: 0,
            key: std::ptr::from_ref(key) as u64,
            value,
            flags,
        }
    }

    fn found(&self, operation: &'static str, result: io::Result<c_long>) -> Result<bool, RawMapError> {
        match result {
            Ok(_) => Ok(true),
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Ok(false),
            Err(source) => Err(self.failed(operation, source)),
        }
    }

    fn failed(&self, operation: &'static str, source: io::Error) -> RawMapError {
        RawMapError::Call {
            operation,
            path: self.path.clone(),
            source,
        }
    }

    fn raw_fd(&self) -> c_int {
        self.data.fd().as_fd().as_raw_fd()
    }
}

/// The bytes of a key or value.
pub fn bytes<T: Pod>(value: &T) -> &[u8] {
    // SAFETY: plain old data without padding has as many initialised bytes as its size says.
    unsafe { std::slice::from_raw_parts(std::ptr::from_ref(value).cast(), size_of::<T>()) }
}

/// A key or value from its bytes.
pub fn from_bytes<T: Pod>(bytes: &[u8]) -> T {
    assert_eq!(bytes.len(), size_of::<T>());
    // SAFETY: there are enough bytes, and any bytes are a valid value of plain old data.
    unsafe { bytes.as_ptr().cast::<T>().read_unaligned() }
}
