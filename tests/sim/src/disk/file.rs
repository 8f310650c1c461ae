//! Models the content of one file: what the page cache holds, what the disk holds, and the writes between the
//! two.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::rng::SeededRng;

const PAGE: usize = 4096;
const SECTOR: usize = 512;

/// The bytes of a file. Copies share their pages. Missing pages hold zeros.
#[derive(Clone, Default)]
pub(super) struct Bytes {
    pub(super) len: usize,
    pages: BTreeMap<usize, Arc<[u8; PAGE]>>,
}

impl Bytes {
    pub(super) fn read(&self, mut offset: usize, mut out: &mut [u8]) {
        while !out.is_empty() {
            let start = offset % PAGE;
            let count = out.len().min(PAGE - offset % PAGE);
            let (part, rest) = out.split_at_mut(count);
            match self.pages.get(&(offset / PAGE)) {
                Some(page) => part.copy_from_slice(&page[start..start + count]),
                None => part.fill(0),
            }
            (offset, out) = (offset + count, rest);
        }
    }

    fn write(&mut self, mut offset: usize, mut data: &[u8]) {
        self.len = self.len.max(offset + data.len());
        while !data.is_empty() {
            let start = offset % PAGE;
            let count = data.len().min(PAGE - offset % PAGE);
            let page = self
                .pages
                .entry(offset / PAGE)
                .or_insert_with(|| Arc::new([0; PAGE]));
            Arc::make_mut(page)[start..start + count].copy_from_slice(&data[..count]);
            (offset, data) = (offset + count, &data[count..]);
        }
    }

    fn set_len(&mut self, len: usize) {
        self.pages.split_off(&len.div_ceil(PAGE));
        if let Some(page) = self.pages.get_mut(&(len / PAGE)) {
            Arc::make_mut(page)[len % PAGE..].fill(0);
        }
        self.len = len;
    }
}

#[derive(Clone)]
enum Change {
    /// `len` is the length of the file after the write.
    Write {
        offset: usize,
        data: Arc<[u8]>,
        len: usize,
    },
    Len(usize),
}

#[derive(Clone, Default)]
pub(super) struct File {
    /// What a reader sees.
    pub(super) cached: Bytes,
    durable: Bytes,
    unsynced: Vec<Change>,
}

impl File {
    pub(super) fn write(&mut self, offset: usize, data: &[u8]) {
        self.cached.write(offset, data);
        let data = data.into();
        let len = self.cached.len;
        self.unsynced.push(Change::Write { offset, data, len });
    }

    pub(super) fn set_len(&mut self, len: usize) {
        self.cached.set_len(len);
        self.unsynced.push(Change::Len(len));
    }

    /// Writes the dirty pages to the disk.
    pub(super) fn sync(&mut self) {
        for change in std::mem::take(&mut self.unsynced) {
            match change {
                Change::Len(len) => self.durable.set_len(len),
                Change::Write { offset, data, .. } => {
                    let dirty = self
                        .cached
                        .pages
                        .range(offset / PAGE..(offset + data.len()).div_ceil(PAGE));
                    self.durable
                        .pages
                        .extend(dirty.map(|(number, page)| (*number, page.clone())));
                }
            }
        }
        self.durable.len = self.cached.len;
    }

    /// After a failed fsync, Linux marks the dirty pages as clean. Readers still see the new data, but no
    /// later fsync writes it (Rebello et al., "Can Applications Recover from fsync Failures?", USENIX ATC
    /// 2020).
    pub(super) fn fail_to_sync(&mut self) {
        self.unsynced.retain(|change| matches!(change, Change::Len(_)));
    }

    /// The file after a power cut that no unsynced change survives.
    pub(super) fn without_unsynced(&self) -> File {
        File::with_content(self.durable.clone())
    }

    /// The file after a power cut that a random choice of the unsynced changes survives. With `tears`, a
    /// write may survive in part.
    pub(super) fn with_some_unsynced(&self, tears: bool, rng: &mut SeededRng) -> File {
        // The loss of a single write is as interesting as the loss of many.
        let rarity = *rng.pick(&[2, 2, 8]);
        let mut bytes = self.durable.clone();
        for change in &self.unsynced {
            if rng.one_in(rarity) {
                continue;
            }
            match change {
                Change::Len(len) => bytes.set_len(*len),
                Change::Write { offset, data, len } => {
                    // A journal stores the changes of a file's length in their order.
                    bytes.len = bytes.len.max(*len);
                    if tears && rng.one_in(rarity) {
                        tear(&mut bytes, *offset, data, rng);
                    } else {
                        bytes.write(*offset, data);
                    }
                }
            }
        }
        File::with_content(bytes)
    }

    fn with_content(bytes: Bytes) -> File {
        File {
            cached: bytes.clone(),
            durable: bytes,
            unsynced: Vec::new(),
        }
    }
}

/// Writes the beginning of `data` up to a random byte, or a random choice of its sectors.
fn tear(bytes: &mut Bytes, offset: usize, data: &[u8], rng: &mut SeededRng) {
    if rng.one_in(2) {
        return bytes.write(offset, &data[..rng.below(data.len() + 1)]);
    }
    for (number, sector) in data.chunks(SECTOR).enumerate() {
        if rng.one_in(2) {
            bytes.write(offset + number * SECTOR, sector);
        }
    }
}
