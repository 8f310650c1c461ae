//! Reads the CPU time and the memory of one process from /proc.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result};
use skep_tests::runs::Process;

/// `USER_HZ`, which is the same on all architectures that Skep runs on.
pub const TICKS_PER_SECOND: f64 = 100.0;

fn read(process: Process, file: &str) -> Result<String> {
    let path = format!("/proc/{}/{file}", process.pid);
    fs::read_to_string(&path).with_context(|| format!("read {path}"))
}

/// The CPU time in seconds of the process and its exited children (proc_pid_stat(5), fields 14 to 17).
pub fn cpu_s(process: Process) -> Result<f64> {
    stat_seconds(process, 14, 4)
}

/// Adds up `count` times in the file `stat`, from the field with the number `first` on.
fn stat_seconds(process: Process, first: usize, count: usize) -> Result<f64> {
    let text = read(process, "stat")?;
    // The program's name may contain spaces.
    let fields = text.rsplit_once(") ").context("no name in stat")?.1.split(' ');
    let ticks = fields.skip(first - 3).take(count).map(str::parse::<f64>);
    Ok(ticks.sum::<Result<f64, _>>()? / TICKS_PER_SECOND)
}

/// Like [`cpu_s`], but also counts the children that still run.
pub fn cpu_with_children_s(process: Process) -> Result<f64> {
    let mut total = cpu_s(process)?;
    let parent = format!("PPid:\t{}\n", process.pid);
    for entry in fs::read_dir("/proc")? {
        // Any of these processes may exit meanwhile.
        if let Ok(pid) = entry?.file_name().to_string_lossy().parse()
            && let Ok(child) = Process::from_pid(pid)
            && read(child, "status").is_ok_and(|status| status.contains(&parent))
        {
            total += cpu_s(child).unwrap_or(0.0);
        }
    }
    Ok(total)
}

/// What a process has done since its start.
pub struct Activity {
    cpu_s: f64,
    children_s: f64,
    probes_s: f64,
    /// How often each thread has gone to sleep, by thread id.
    sleeps: BTreeMap<String, f64>,
}

/// What a process has done between two readings.
pub struct Used {
    /// See [`cpu_s`].
    pub cpu_s: f64,
    /// The CPU time of the exited children.
    pub children_s: f64,
    /// The CPU time of the agent's probe thread.
    pub probes_s: f64,
    /// The wake-ups of the threads that still exist.
    pub wakeups: f64,
}

impl Activity {
    pub fn read(process: Process) -> Result<Activity> {
        let mut activity = Activity {
            cpu_s: cpu_s(process)?,
            children_s: stat_seconds(process, 16, 2)?,
            probes_s: 0.0,
            sleeps: BTreeMap::new(),
        };
        for entry in fs::read_dir(format!("/proc/{}/task", process.pid))? {
            let thread = entry?.file_name().to_string_lossy().into_owned();
            // A thread may exit meanwhile.
            let Ok(status) = read(process, &format!("task/{thread}/status")) else {
                continue;
            };
            let field = |name: &str| {
                status
                    .lines()
                    .find_map(|line| line.strip_prefix(name))
                    .map(str::trim)
            };
            if field("Name:") == Some("probe") {
                let times = read(process, &format!("task/{thread}/schedstat"))?;
                let nanoseconds = times.split(' ').next().context("schedstat is empty")?;
                activity.probes_s = nanoseconds.parse::<f64>()? / 1e9;
            }
            let sleeps = field("voluntary_ctxt_switches:").context("status has no context switches")?;
            activity.sleeps.insert(thread, sleeps.parse()?);
        }
        Ok(activity)
    }

    pub fn since(&self, before: &Activity) -> Used {
        let sleeps = self.sleeps.iter();
        Used {
            cpu_s: self.cpu_s - before.cpu_s,
            children_s: self.children_s - before.children_s,
            probes_s: self.probes_s - before.probes_s,
            wakeups: sleeps
                .map(|(thread, count)| count - before.sleeps.get(thread).copied().unwrap_or(0.0))
                .sum(),
        }
    }
}

/// Reads one field of smaps_rollup in KiB, such as `Pss` or `Rss`.
pub fn memory_kib(process: Process, field: &str) -> Result<f64> {
    let text = read(process, "smaps_rollup")?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let size = line.with_context(|| format!("process {} has no {field}", process.pid))?;
    Ok(size.trim().trim_end_matches("kB").trim().parse()?)
}
