//! Parses the kernel's trace of writes to ext4 and XFS, and decides which blocks of a file may have changed.
//! `io/tracer.rs` collects the trace.
//!
//! The kernel reports each folio (a run of pages) that turns from clean to dirty, whether by `write` or
//! through `mmap`. Further writes to a dirty folio are not reported. A direct write (`O_DIRECT`, as used by
//! MySQL) is reported when it begins and, from Linux 6.4 on, when it ends. Any other way to change a file is
//! a *bypass*: after it, any block of the file may have changed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::blocks::{BlockBitmap, bitmap_entries, mark};

/// The event for a dirty folio (mm/page-writeback.c, `folio_account_dirtied`).
pub const DIRTY_EVENT: &str = "writeback/writeback_dirty_folio";
/// The event for the start of a direct or DAX write, and its filter: `IOMAP_WRITE` or `IOMAP_ZERO`, combined
/// with `IOMAP_DIRECT` or `IOMAP_DAX` (include/linux/iomap.h).
pub const DIRECT_START_EVENT: (&str, &str) = ("iomap/iomap_iter", "(flags & 3) && (flags & 272) && ");
/// Groups of optional trace events. A group is enabled only if the kernel has all its events. If the group
/// for a file system is unavailable, the tracer's self-test fails on that file system.
pub const EVENT_GROUPS: [&[&str]; 4] = [
    &[
        "ext4/ext4_truncate_enter",
        "ext4/ext4_punch_hole",
        "ext4/ext4_zero_range",
        "ext4/ext4_collapse_range",
        "ext4/ext4_insert_range",
        "ext4/ext4_journalled_write_end",
    ],
    &[
        "xfs/xfs_setattr",
        "xfs/xfs_free_file_space",
        "xfs/xfs_zero_file_space",
        "xfs/xfs_collapse_file_space",
        "xfs/xfs_insert_file_space",
        "xfs/xfs_reflink_remap_extent_dest",
        "xfs/xfs_swap_extent_before",
    ],
    // From Linux 6.10 on, two files can exchange their contents.
    &["xfs/xfs_exchrange_before"],
    &[DIRECT_END_EVENT],
];
/// The event for the end of a direct read or write. The kernel reports it after it has dropped the stale
/// pages from its cache.
pub const DIRECT_END_EVENT: &str = "iomap/iomap_dio_complete";
/// The assumed max duration of a direct write or of a bypass (a change whose byte range the trace does not
/// report).
const MAX_WRITE_DURATION: Duration = Duration::from_secs(60);
/// The max number of direct writes that are tracked while their end has not been reported. This limit bounds
/// memory use. Beyond it, a new direct write marks the entire file as changed.
const MAX_UNFINISHED: usize = 1 << 16;
/// A direct write larger than this marks the entire file as changed. One call writes at most 2 GiB
/// (`MAX_RW_COUNT` in include/linux/fs.h).
const MAX_DIRECT_BYTES: u64 = 1 << 31;

/// The kernel reports a dirty folio slightly before a sync can find it. So a folio that was reported less
/// than this long before a sync may still be dirty after the sync.
const SYNC_RACE_WINDOW: Duration = Duration::from_millis(100);

/// A trace event. Inodes are identified without their device, so a file with the same number on another
/// device only causes unnecessary reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    File {
        inode: u64,
        change: Change,
    },
    /// The kernel has dropped events, or the line could not be parsed.
    Lost,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A folio became dirty. The value is the index of its first page in the file.
    Dirty(u64),
    /// A direct write of these bytes has begun.
    Began(Range<u64>),
    /// A direct read or write of these bytes has ended. The event does not always distinguish reads from
    /// writes, so both count as changes.
    Ended(Range<u64>),
    Bypass,
}

pub fn parse(line: &str) -> Event {
    let after = |prefix: &str| {
        let text = line.split_once(prefix)?.1.split(' ').next()?;
        text.strip_prefix("0x")
            .map_or_else(|| text.parse(), |hex| u64::from_str_radix(hex, 16))
            .ok()
    };
    let read = || {
        if line.starts_with("writeback_dirty_") {
            return Some((after(" ino=")?, Change::Dirty(after(" index=")?)));
        }
        let change = if line.starts_with("iomap_iter:") && line.contains(" flags WRITE|DIRECT") {
            // For a write at offset 0, the kernel's first event has the length 0 (`iomap_length` in
            // include/linux/iomap.h). The true length comes later: in the write's end event, or, on kernels
            // without end events, in one further event for each chunk of the write.
            let start = after(" pos ")?;
            let length = after(" length ")?;
            Change::Began(start..start.checked_add(length)?.max(1))
        } else if line.starts_with("iomap_dio_complete:") {
            // The event's offset is the end of the transferred range. A negative result is an error.
            match (after(" offset ")?, after(" error "), after(" ret ")) {
                (end, Some(0), Some(length)) => Change::Ended(end.checked_sub(length)?..end),
                // Error -11 is `EAGAIN`, so the program will retry the write. The empty range leaves the
                // write marked as unfinished until the retry.
                _ if line.contains(" error -11 ") => Change::Ended(0..0),
                _ => Change::Bypass,
            }
        } else {
            Change::Bypass
        };
        Some((after(" ino ")?, change))
    };
    read().map_or(Event::Lost, |(inode, change)| Event::File { inode, change })
}

/// The traced writes to one file. Times are relative to an arbitrary fixed instant.
pub struct WriteLog {
    /// For each span (group of 64 blocks): a bitmap of the blocks that the kernel has reported as written,
    /// and the time of the latest report.
    spans: BTreeMap<u64, (u64, Duration)>,
    /// The direct writes without a reported end. Maps each write's end offset to its start offset and start
    /// time.
    unfinished: BTreeMap<u64, (u64, Duration)>,
    /// Until this time, the start of a direct write marks the entire file as changed.
    warmup_until: Duration,
    unknown_until: Option<Duration>,
}

impl WriteLog {
    /// Creates an empty log. `has_end_events` says whether the kernel has [`DIRECT_END_EVENT`]. Without that
    /// event, a direct write that began just before `now` is never reported. So on such a kernel, any direct
    /// write during the log's first `MAX_WRITE_DURATION` marks the entire file as changed.
    pub fn new(now: Duration, has_end_events: bool) -> WriteLog {
        WriteLog {
            spans: BTreeMap::new(),
            unfinished: BTreeMap::new(),
            warmup_until: if has_end_events {
                now
            } else {
                now + MAX_WRITE_DURATION
            },
            unknown_until: None,
        }
    }

    pub fn record(&mut self, change: &Change, page_bytes: u64, now: Duration) {
        let has_capacity = self.unfinished.len() < MAX_UNFINISHED;
        match change {
            Change::Dirty(page) => self.mark_dirty(&folio_range(*page, page_bytes), now),
            Change::Began(bytes) | Change::Ended(bytes) if bytes.is_empty() => {}
            Change::Began(bytes)
                if bytes.end - bytes.start <= MAX_DIRECT_BYTES
                    && has_capacity
                    && self.warmup_until <= now =>
            {
                let entry = self.unfinished.entry(bytes.end).or_insert((bytes.start, now));
                *entry = (entry.0.min(bytes.start), now);
            }
            Change::Ended(bytes) => {
                self.mark_dirty(bytes, now);
                let is_inside = |_: &u64, (start, _): &mut (u64, Duration)| *start >= bytes.start;
                self.unfinished
                    .extract_if(bytes.start + 1..=bytes.end, is_inside)
                    .for_each(drop);
            }
            Change::Began(_) | Change::Bypass => self.unknown_until = Some(now + MAX_WRITE_DURATION),
        }
    }

    fn mark_dirty(&mut self, bytes: &Range<u64>, now: Duration) {
        for (span, bits) in bitmap_entries(bytes) {
            let entry = self.spans.entry(span).or_default();
            *entry = (entry.0 | bits, now);
        }
    }

    /// Returns the blocks that may have changed, or `None` if any block may have.
    pub fn dirty_blocks(&self) -> Option<BlockBitmap> {
        let mut marks: BlockBitmap = self
            .spans
            .iter()
            .map(|(span, (bits, _))| (*span, *bits))
            .collect();
        for (end, (start, _)) in &self.unfinished {
            mark(&mut marks, &(*start..*end));
        }
        self.unknown_until.is_none().then_some(marks)
    }

    /// Forgets the recorded writes, except those that may still be in progress. The caller must then sync all
    /// dirty pages, and read the blocks that [`WriteLog::dirty_blocks`] returned before this call.
    pub fn reset(&mut self, now: Duration) {
        self.spans
            .retain(|_, (_, reported)| now < *reported + SYNC_RACE_WINDOW);
        self.unfinished
            .retain(|_, (_, began)| now < *began + MAX_WRITE_DURATION);
        self.unknown_until.take_if(|until| *until <= now);
    }
}

/// Returns the largest byte range that a folio may cover, because the event does not include its size. A
/// folio is aligned to its size. It is at most as large as a huge page, which has one page for each entry of
/// a page table (`MAX_PAGECACHE_ORDER` in include/linux/pagemap.h).
fn folio_range(page: u64, page_bytes: u64) -> Range<u64> {
    let pages = 1 << page.trailing_zeros().min((page_bytes / 8).ilog2());
    page.saturating_mul(page_bytes)..page.saturating_add(pages).saturating_mul(page_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::blocks::SPAN_SIZE;

    const START: Duration = Duration::ZERO;

    fn spans(writes: &WriteLog) -> Option<Vec<u64>> {
        Some(writes.dirty_blocks()?.into_keys().collect())
    }

    fn after(changes: &[Change]) -> WriteLog {
        let mut writes = WriteLog::new(START, true);
        changes
            .iter()
            .for_each(|change| writes.record(change, 4096, START));
        writes
    }

    #[test]
    fn parses_kernel_trace_lines() {
        let end = "iomap_dio_complete: dev 7:0 ino 0xc size 0x9000 offset 0x3000 flags DIRECT aio 1";
        let iter = "iomap_iter: dev 7:0 ino 0xc pos 0x2000 length 0x1000 flags";
        let lines = [
            (
                "writeback_dirty_folio: bdi 7:0: ino=12 index=3".into(),
                Change::Dirty(3),
            ),
            (
                "ext4_punch_hole: dev 7,0 ino 12 offset 0 len 4096 mode KEEP_SIZE|PUNCH_HOLE".into(),
                Change::Bypass,
            ),
            (
                format!("{iter} WRITE|DIRECT (0x11)"),
                Change::Began(0x2000..0x3000),
            ),
            (
                "iomap_iter: dev 7:0 ino 0xc pos 0x0 length 0x0 status 0 flags WRITE|DIRECT".into(),
                Change::Began(0..1),
            ),
            (format!("{iter} WRITE|DAX (0x101)"), Change::Bypass),
            (format!("{end} error 0 ret 4096"), Change::Ended(0x2000..0x3000)),
            (format!("{end} error 0 ret -5"), Change::Bypass),
            (format!("{end} error -11 ret -11"), Change::Ended(0..0)),
            (format!("{end} error -5 ret -5"), Change::Bypass),
        ];
        for (line, change) in lines {
            assert_eq!(parse(&line), Event::File { inode: 12, change }, "{line}");
        }
        for line in [
            "CPU:1 [LOST 42 EVENTS]",
            "writeback_dirty_folio: bdi 7:0: ino 12 index 3",
        ] {
            assert_eq!(parse(line), Event::Lost, "{line}");
        }
    }

    #[test]
    fn folio_size_follows_alignment_and_bypass_lasts_until_timeout() {
        let mut writes = after(&[255, 1024, 2304].map(Change::Dirty));
        writes.reset(START + SYNC_RACE_WINDOW / 2);
        assert_eq!(spans(&writes), Some([0, 4, 5, 9].into()));
        writes.record(&Change::Bypass, 4096, START);
        writes.reset(START + MAX_WRITE_DURATION / 2);
        assert_eq!(spans(&writes), None);
        writes.reset(START + MAX_WRITE_DURATION);
        assert_eq!(spans(&writes), Some([].into()));
    }

    #[test]
    fn direct_write_is_dirty_until_end_event_or_timeout() {
        let slow = 3 * SPAN_SIZE..5 * SPAN_SIZE;
        let fast = 7 * SPAN_SIZE..7 * SPAN_SIZE + 512;
        let chunk = Change::Began(4 * SPAN_SIZE..slow.end);
        let mut writes = after(&[
            Change::Began(slow),
            chunk,
            Change::Began(fast.clone()),
            Change::Ended(fast),
        ]);
        assert_eq!(spans(&writes), Some([3, 4, 7].into()));
        writes.reset(START + MAX_WRITE_DURATION / 2);
        assert_eq!(spans(&writes), Some([3, 4].into()));
        writes.reset(START + MAX_WRITE_DURATION);
        assert_eq!(spans(&writes), Some([].into()));
    }

    #[test]
    fn end_event_gives_length_of_write_at_offset_zero() {
        let mut writes = after(&[Change::Began(0..1), Change::Ended(0..2 * SPAN_SIZE)]);
        assert_eq!(spans(&writes), Some([0, 1].into()));
        writes.reset(START + SYNC_RACE_WINDOW);
        assert_eq!(spans(&writes), Some([].into()));
    }

    #[test]
    fn a_direct_write_from_before_the_watch_is_not_missed() {
        assert_eq!(
            spans(&after(&[Change::Ended(SPAN_SIZE..SPAN_SIZE + 512)])),
            Some([1].into())
        );
        let mut deaf = WriteLog::new(START, false);
        deaf.record(&Change::Began(0..512), 4096, START);
        assert_eq!(spans(&deaf), None);
        deaf.reset(START + MAX_WRITE_DURATION);
        deaf.record(&Change::Began(0..512), 4096, START + MAX_WRITE_DURATION);
        assert_eq!(spans(&deaf), Some([0].into()));
    }
}
