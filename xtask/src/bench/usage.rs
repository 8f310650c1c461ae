//! Reads the CPU time and the memory of one process from /proc.

use std::fs;

use anyhow::{Context, Result};
use skep_tests::runs::Process;

/// `USER_HZ`, which is the same on all architectures that Skep runs on.
const TICKS_PER_SECOND: f64 = 100.0;

fn read(process: Process, file: &str) -> Result<String> {
    let path = format!("/proc/{}/{file}", process.pid);
    fs::read_to_string(&path).with_context(|| format!("read {path}"))
}

/// The CPU time in seconds of the process and its exited children (proc_pid_stat(5), fields 14 to 17).
pub fn cpu_s(process: Process) -> Result<f64> {
    let text = read(process, "stat")?;
    // The program's name may contain spaces.
    let fields = text.rsplit_once(") ").context("no name in stat")?.1.split(' ');
    let ticks = fields.skip(11).take(4).map(str::parse::<f64>);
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

/// Reads one field of smaps_rollup in KiB, such as `Pss` or `Rss`.
pub fn memory_kib(process: Process, field: &str) -> Result<f64> {
    let text = read(process, "smaps_rollup")?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let size = line.with_context(|| format!("process {} has no {field}", process.pid))?;
    Ok(size.trim().trim_end_matches("kB").trim().parse()?)
}
