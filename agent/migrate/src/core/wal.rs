//! Reads etcd's file formats: the write-ahead log, and the wrapper around a snapshot. This file does not
//! decrypt the contents.
//!
//! A log is a series of length-prefixed records, followed by zeros. Each record has the CRC-32C of all
//! records so far. See etcd's server/storage/wal/decoder.go and server/etcdserver/api/snap/snapshotter.go.

use std::collections::BTreeMap;

use super::protobuf::Message;

/// The record types.
const METADATA: u64 = 1;
const ENTRY: u64 = 2;
const STATE: u64 = 3;
const CRC: u64 = 4;

/// An entry of the Raft log.
pub struct Entry<'a> {
    pub term: u64,
    /// Whether the entry adds or removes a manager. Otherwise the entry changes objects.
    pub changes_members: bool,
    pub encrypted: &'a [u8],
}

/// The contents of one manager's log files.
#[derive(Default)]
pub struct Log<'a> {
    /// The id of the node that wrote the files.
    pub node_id: String,
    /// The entries, by Raft index.
    pub entries: BTreeMap<u64, Entry<'a>>,
    /// The highest index that the manager knew to be committed when it last wrote to its disk.
    pub commit: u64,
    /// Descriptions of the damage that was found.
    pub damage: Vec<String>,
}

impl<'a> Log<'a> {
    /// Adds the next file. A damaged record is skipped, because a snapshot may make the record unnecessary.
    pub fn read(&mut self, name: &str, file: &'a [u8]) {
        // etcd fills a new file with 64 MB of zeros. Comparing whole blocks skips them much faster than
        // looking at each byte.
        let blocks = file
            .chunks(4096)
            .rposition(|block| *block != [0; 4096][..block.len()]);
        let used = &file[..file.len().min(blocks.map_or(0, |last| (last + 1) * 4096))];
        let end = used
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |last| last + 1);
        let mut at = 0;
        let mut crc = 0;
        let mut first_damage = None;
        while at < end {
            let Some((record, length)) = frame(&file[at..]) else {
                first_damage.get_or_insert(at);
                break;
            };
            if self.add(record, &mut crc).is_none() {
                first_damage.get_or_insert(at);
            }
            at += length;
        }
        if let Some(at) = first_damage {
            let text = format!("the log {name} is damaged or cut off at byte {at} of {end}");
            self.damage.push(text);
        }
    }

    /// Adds one record. Returns `None` if it is damaged.
    fn add(&mut self, record: &'a [u8], crc: &mut u32) -> Option<()> {
        let mut record = Message::parse(record)?;
        let kind = record.uint64(1);
        let stored_crc = record.uint32(2);
        let data = record.bytes(3);
        let before = std::mem::replace(crc, stored_crc);
        if kind != CRC && crc32c::crc32c_append(before, data) != stored_crc {
            return None;
        }
        let mut data = Message::parse(data)?;
        match kind {
            METADATA => self.node_id = data.string(2),
            ENTRY => {
                let entry = Entry {
                    changes_members: data.flag(1),
                    term: data.uint64(2),
                    encrypted: data.bytes(4),
                };
                // A new leader overwrites entries that were never committed.
                let index = data.uint64(3);
                self.entries.split_off(&index);
                self.entries.insert(index, entry);
            }
            STATE => self.commit = self.commit.max(data.uint64(3)),
            _ => {}
        }
        Some(())
    }
}

/// Returns the first record in `bytes`, and its total size including the length prefix and padding.
fn frame(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let (head, rest) = bytes.split_first_chunk::<8>()?;
    let length = usize::try_from(u64::from_le_bytes(*head) & (u64::MAX >> 8)).ok()?;
    let padding = usize::from(if head[7] & 0x80 == 0 { 0 } else { head[7] & 7 });
    let record = rest.get(..length).filter(|record| !record.is_empty())?;
    Some((record, head.len() + length + padding))
}

/// The state of the swarm at one index of the log.
pub struct Snapshot<'a> {
    pub index: u64,
    pub term: u64,
    pub encrypted: &'a [u8],
}

/// Parses a snapshot file. Returns `None` if it is damaged.
pub fn snapshot(file: &[u8]) -> Option<Snapshot<'_>> {
    let mut file = Message::parse(file)?;
    let crc = file.uint32(1);
    let data = file.bytes(2);
    let mut snapshot = Message::parse(data).filter(|_| crc32c::crc32c(data) == crc)?;
    let mut metadata = Message::parse(snapshot.bytes(2))?;
    Some(Snapshot {
        index: metadata.uint64(2),
        term: metadata.uint64(3),
        encrypted: snapshot.bytes(1),
    })
}
