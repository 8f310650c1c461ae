//! Uses the kernel's tracer to find out which parts of large files on ext4 and XFS are written, so that a
//! pass does not have to read entire files. `core/write_trace.rs` explains the events.
//!
//! The events come from an instance of the kernel's tracer (Documentation/trace/ftrace.rst), which all
//! sessions of a process share. The kernel filters them by inode. Without the tracer, or if its self-test
//! fails, passes read entire files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, UNIX_EPOCH};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{SysconfVar, sysconf};
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, Mode, OFlags};
use skep_common::chain;
use tokio::time::Instant;

use super::root_dir::RootDir;
use crate::core::blocks::BlockBitmap;
use crate::core::write_trace::{
    Change, DIRECT_END_EVENT, DIRECT_START_EVENT, DIRTY_EVENT, EVENT_GROUPS, Event, WriteLog, parse,
};

const TRACEFS: &str = "/sys/kernel/tracing";
const INSTANCE_PREFIX: &str = "skep-";
/// The size of the trace buffer in KiB: the total, and the minimum per CPU. One MiB holds about 16,000
/// events.
const BUFFER_KIB: (usize, usize) = (8192, 512);
/// How often the trace buffers are drained.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The max number of watched inodes. A kernel filter must be shorter than 4,096 bytes, and each inode takes
/// up to 20 bytes on a 4 PiB disk.
const MAX_INODES: usize = 200;
/// The max number of reads when draining the trace pipe. If the pipe is still not empty then, events are
/// arriving faster than they can be read.
const MAX_READS: usize = 20_000;

static SHARED_TRACER: Mutex<Weak<Mutex<Tracer>>> = Mutex::new(Weak::new());

/// For each watched inode, the blocks that may have changed, or `None` if any block may have.
pub type Changes = BTreeMap<u64, Option<BlockBitmap>>;

/// Returns the time since this function was first called.
pub fn now() -> Duration {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// One session's subscription to the writes to a set of files.
pub struct Watch {
    tracer: Arc<Mutex<Tracer>>,
    id: u64,
}

impl Watch {
    /// Starts a watch. The directory must be on ext4 or XFS.
    pub fn start(dir: &RootDir) -> io::Result<Watch> {
        let tracer = shared_tracer()?;
        let id = {
            let mut tracer = tracer.lock();
            tracer.last_id += 1;
            tracer.last_id
        };
        let watch = Watch { tracer, id };
        watch.self_test(dir).map(|()| watch)
    }

    /// Replaces the set of watched inodes. If the filter cannot hold all of them, those earlier in the slice
    /// are preferred.
    pub fn set_inodes(&self, inodes: &[u64]) -> io::Result<()> {
        let mut tracer = self.tracer.lock();
        let mut old = tracer.watches.remove(&self.id).unwrap_or_default();
        let capacity = MAX_INODES.saturating_sub(tracer.watches.values().map(BTreeMap::len).sum());
        let inodes: BTreeSet<u64> = inodes.iter().take(capacity).copied().collect();
        let new_log = || WriteLog::new(now(), tracer.has_end_events);
        let new = inodes
            .into_iter()
            .map(|inode| (inode, old.remove(&inode).unwrap_or_else(new_log)))
            .collect();
        tracer.watches.insert(self.id, new);
        tracer.set_filter()
    }

    /// Returns the blocks that have changed since the last reset. If `reset` is true, the caller must then
    /// sync the file system, and read these blocks afterwards.
    pub fn changes(&self, reset: bool) -> Changes {
        let mut tracer = self.tracer.lock();
        tracer.read_events();
        tracer.check_events();
        let files = tracer.watches.get_mut(&self.id).into_iter().flatten();
        let take = |(inode, writes): (&u64, &mut WriteLog)| {
            let marks = writes.dirty_blocks();
            if reset {
                writes.reset(now());
            }
            (*inode, marks)
        };
        files.map(take).collect()
    }

    /// Checks that this kernel reports a buffered write, a direct write, a punched hole and a truncation as
    /// expected.
    fn self_test(&self, dir: &RootDir) -> io::Result<()> {
        let buffer = vec![1; 8192];
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let page = &buffer[buffer.as_ptr().align_offset(4096)..][..4096];
        let open = |extra_flags| {
            rustix::fs::openat(dir.root(), ".", flags | extra_flags, Mode::RUSR).map(File::from)
        };
        let files = [
            open(OFlags::empty())?,
            open(OFlags::DIRECT)?,
            open(OFlags::empty())?,
            open(OFlags::empty())?,
        ];
        let inodes = files
            .iter()
            .map(|file| Ok(file.metadata()?.ino()))
            .collect::<io::Result<Vec<u64>>>()?;
        // Write the page before tracing begins, so that the traced write overwrites existing data. Databases
        // overwrite their pages, and the kernel may use a fast path for that.
        files[1].write_all_at(page, 0)?;
        self.set_inodes(&inodes)?;
        files.iter().try_for_each(|file| file.write_all_at(page, 0))?;
        rustix::fs::fallocate(
            &files[2],
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            0,
            4096,
        )?;
        files[3].set_len(0)?;
        let changes = self.changes(false);
        self.set_inodes(&[])?;
        let observed: Vec<_> = inodes
            .iter()
            .map(|inode| Some(changes.get(inode)?.as_ref().map(|marks| marks.contains_key(&0))))
            .collect();
        let direct = self.tracer.lock().has_end_events.then_some(true);
        match observed == [Some(Some(true)), Some(direct), Some(None), Some(None)] {
            true => Ok(()),
            false => Err(io::Error::other(format!(
                "the tracer's self-test has failed ({observed:?})"
            ))),
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut tracer = self.tracer.lock();
        tracer.watches.remove(&self.id);
        // Ignore a failure to update the kernel's filter. The old filter only lets some unneeded events
        // through, and the next update of a watch reports the error.
        drop(tracer.set_filter());
    }
}

fn shared_tracer() -> io::Result<Arc<Mutex<Tracer>>> {
    let mut shared = SHARED_TRACER.lock();
    if let Some(tracer) = shared.upgrade() {
        return Ok(tracer);
    }
    let tracer = Arc::new(Mutex::new(Tracer::start()?));
    *shared = Arc::downgrade(&tracer);
    let weak = shared.clone();
    std::thread::Builder::new()
        .name("volume-trace".into())
        .spawn(move || {
            while weak.upgrade().map(|tracer| tracer.lock().read_events()).is_some() {
                std::thread::sleep(POLL_INTERVAL);
            }
        })?;
    Ok(tracer)
}

struct Tracer {
    /// The trace pipe. The tracer instance cannot be removed while the pipe is open, so this field is dropped
    /// before `instance`.
    pipe: File,
    instance: Instance,
    /// Each event's directory, and the part of its filter that does not depend on the inodes.
    events: Vec<(PathBuf, &'static str)>,
    /// The inodes in the kernel's filter, or `None` if the filter's state is unknown.
    filtered: Option<BTreeSet<u64>>,
    /// The start of an incomplete line.
    partial_line: Vec<u8>,
    page_bytes: u64,
    has_end_events: bool,
    last_id: u64,
    watches: BTreeMap<u64, BTreeMap<u64, WriteLog>>,
}

impl Tracer {
    fn start() -> io::Result<Tracer> {
        let instance = Instance::create()?;
        let file = |name: &str| instance.path.join(name);
        let pipe = File::options()
            .read(true)
            .custom_flags(nix::libc::O_NONBLOCK)
            .open(file("trace_pipe"))?;
        instance.instances.unlock()?;
        // A new instance inherits the options of the host's tracer. `context-info` is turned off so that a
        // process cannot forge a trace line through its process name.
        for option in [
            "context-info",
            "raw",
            "hex",
            "bin",
            "fields",
            "stacktrace",
            "record-cmd",
            "pause-on-trace",
        ] {
            if file("options").join(option).exists() {
                fs::write(file("options").join(option), "0")?;
            }
        }
        let processors = fs::read_dir(file("per_cpu"))?.count().max(1);
        for (name, value) in [
            ("options/overwrite", "1"),
            (
                "buffer_size_kb",
                &(BUFFER_KIB.0 / processors).max(BUFFER_KIB.1).to_string(),
            ),
            ("tracing_on", "1"),
        ] {
            fs::write(file(name), value)?;
        }
        let groups = EVENT_GROUPS
            .into_iter()
            .filter(|group| group.iter().all(|name| file("events").join(name).exists()));
        let events = groups
            .flatten()
            .map(|name| (*name, ""))
            .chain([(DIRTY_EVENT, ""), DIRECT_START_EVENT]);
        let page_bytes = sysconf(SysconfVar::PAGE_SIZE)?
            .ok_or(io::ErrorKind::Unsupported)?
            .unsigned_abs();
        Ok(Tracer {
            pipe,
            has_end_events: file("events").join(DIRECT_END_EVENT).exists(),
            events: events
                .map(|(name, condition)| (file("events").join(name), condition))
                .collect(),
            instance,
            filtered: None,
            partial_line: Vec::new(),
            page_bytes,
            last_id: 0,
            watches: BTreeMap::new(),
        })
    }

    fn set_filter(&mut self) -> io::Result<()> {
        let inodes: BTreeSet<u64> = self.watches.values().flat_map(BTreeMap::keys).copied().collect();
        let old = self.filtered.take();
        if old.as_ref() != Some(&inodes) {
            // The filter starts with `ino==0`, which matches no file, so that it is valid even if the list is
            // empty.
            let list: String = inodes.iter().map(|inode| format!("||ino=={inode}")).collect();
            for (event, condition) in &self.events {
                fs::write(event.join("filter"), format!("{condition}(ino==0{list})"))?;
                if old.is_none() {
                    fs::write(event.join("enable"), "1")?;
                }
            }
        }
        self.filtered = Some(inodes);
        Ok(())
    }

    fn read_events(&mut self) {
        let mut buffer = [0; 8192];
        for _ in 0..MAX_READS {
            match self.pipe.read(&mut buffer) {
                Ok(count @ 1..) => self.partial_line.extend(&buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && self.is_tracing() => return,
                _ => break,
            }
            let complete = self
                .partial_line
                .iter()
                .rposition(|byte| *byte == b'\n')
                .map_or(0, |end| end + 1);
            let lines: Vec<u8> = self.partial_line.drain(..complete).collect();
            String::from_utf8_lossy(&lines)
                .lines()
                .for_each(|line| self.record(parse(line)));
        }
        self.record(Event::Lost);
    }

    /// Whether tracing is still on. The kernel turns all tracers off after an oops, and an administrator can
    /// also turn them off.
    fn is_tracing(&self) -> bool {
        let is_on = || fs::read(self.instance.path.join("tracing_on")).is_ok_and(|text| text == b"1\n");
        self.filtered.is_some() && is_on()
    }

    /// Detects whether another program has disabled the trace events, and if so, records that events were
    /// lost. The events are enabled again when the kernel's inode filter is next updated.
    fn check_events(&mut self) {
        let is_on =
            |(event, _): &(PathBuf, _)| fs::read(event.join("enable")).is_ok_and(|text| text == b"1\n");
        if !self.events.iter().all(is_on) {
            self.filtered = None;
            self.record(Event::Lost);
        }
    }

    fn record(&mut self, event: Event) {
        let page_bytes = self.page_bytes;
        let now = now();
        for files in self.watches.values_mut() {
            match &event {
                Event::File { inode, change } => files
                    .get_mut(inode)
                    .into_iter()
                    .for_each(|writes| writes.record(change, page_bytes, now)),
                Event::Lost => files
                    .values_mut()
                    .for_each(|writes| writes.record(&Change::Bypass, page_bytes, now)),
            }
        }
    }
}

/// An instance of the kernel's tracer. If the process is killed, the instance remains until another process
/// creates its own instance and removes the unused ones.
struct Instance {
    path: PathBuf,
    /// The `instances` directory. It stays locked until the pipe is open, so that no other process removes
    /// the instance as unused.
    instances: File,
}

impl Instance {
    fn create() -> io::Result<Instance> {
        let instances = open_instances()?;
        instances.lock()?;
        let dir = PathBuf::from(format!("/proc/self/fd/{}", instances.as_raw_fd()));
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(INSTANCE_PREFIX) {
                // The removal fails if another process still uses the instance.
                drop(fs::remove_dir(entry.path()));
            }
        }
        let nanos = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let path = dir.join(format!("{INSTANCE_PREFIX}{nanos}"));
        fs::create_dir(&path).map(|()| Instance { path, instances })
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.path) {
            tracing::debug!(error = %chain(&error), "cannot remove an instance of the kernel's tracer");
        }
    }
}

/// Opens the `instances` directory. If the host has not mounted tracefs, a thread mounts it in a private
/// namespace. The open directory keeps that mount usable.
fn open_instances() -> io::Result<File> {
    let open = || File::open(Path::new(TRACEFS).join("instances"));
    let mount_and_open = move || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(
            None::<&str>,
            "/",
            None::<&str>,
            MsFlags::MS_REC | MsFlags::MS_SLAVE,
            None::<&str>,
        )?;
        mount(
            Some("tracefs"),
            TRACEFS,
            Some("tracefs"),
            MsFlags::empty(),
            None::<&str>,
        )?;
        open()
    };
    open().or_else(|_| {
        let mounted = std::thread::Builder::new().spawn(mount_and_open)?.join();
        mounted.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
