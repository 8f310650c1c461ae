//! Reads what a process has used (proc(5)), and measures how long the disk takes to sync.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use serde_json::{Value, json};

/// `USER_HZ`, which is the same on all architectures that Skep runs on.
const TICKS_PER_SECOND: f64 = 100.0;

#[derive(Clone, Copy, Default)]
pub struct Usage {
    pub cpu_s: f64,
    pub written_bytes: f64,
    pub memory_mib: f64,
    pub peak_memory_mib: f64,
}

impl Usage {
    pub fn for_pid(pid: u32) -> Result<Usage> {
        let read = |file: &str| {
            let path = format!("/proc/{pid}/{file}");
            fs::read_to_string(&path).context(path)
        };
        let stat = read("stat")?;
        let status = read("status")?;
        // utime and stime follow the program's name, which may contain spaces.
        let times = stat
            .rsplit(')')
            .next()
            .unwrap_or("")
            .split_whitespace()
            .skip(11)
            .take(2);
        Ok(Usage {
            cpu_s: times.map(str::parse::<f64>).sum::<Result<f64, _>>()? / TICKS_PER_SECOND,
            written_bytes: field(&read("io")?, "write_bytes:")?,
            memory_mib: field(&status, "VmRSS:")? / 1024.0,
            peak_memory_mib: field(&status, "VmHWM:")? / 1024.0,
        })
    }
}

/// The CPU time of a process and its exited children. The process's own time comes from its clock, because
/// ticks are too coarse for single changes.
pub fn cpu_with_children_s(pid: u32) -> Result<f64> {
    let own = clock_getcpuclockid(Pid::from_raw(i32::try_from(pid)?))?.now()?;
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat.rsplit(')').next().unwrap_or("").split_whitespace();
    // cutime and cstime
    let ticks = fields.skip(13).take(2).map(str::parse::<f64>);
    Ok(Duration::from(own).as_secs_f64() + ticks.sum::<Result<f64, _>>()? / TICKS_PER_SECOND)
}

fn field(text: &str, name: &str) -> Result<f64> {
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(value
        .with_context(|| format!("/proc has no field {name}"))?
        .parse()?)
}

/// The number of threads that ran or waited for a core, on average over the last minute.
pub fn load_average() -> Result<f64> {
    field(&fs::read_to_string("/proc/loadavg")?, "")
}

/// The milliseconds that it takes to append 4 KiB to a file in the directory and to sync the file, as a
/// [`percentiles`].
pub fn fsync_ms(dir: &Path) -> Result<Value> {
    let mut file = tempfile::tempfile_in(dir)?;
    let once = |_| {
        let start = Instant::now();
        file.write_all(&[1; 4096])?;
        file.sync_data()?;
        Ok(start.elapsed().as_secs_f64() * 1e3)
    };
    Ok(percentiles((0..50).map(once).collect::<Result<_>>()?))
}

/// The count, the median, the 99th percentile and the maximum. Percentiles are taken by the nearest rank.
pub fn percentiles(mut values: Vec<f64>) -> Value {
    values.sort_by(f64::total_cmp);
    let at = |percent: usize| values.get((values.len() * percent).div_ceil(100).max(1) - 1);
    json!({"count": values.len(), "p50": at(50), "p99": at(99), "max": at(100)})
}
