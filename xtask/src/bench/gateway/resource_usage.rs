//! Reads the CPU time and memory use of a proxy, summed over all its processes.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;

/// Returns the host PIDs of a process and all its descendants.
fn process_tree(root: i32) -> Result<Vec<i32>> {
    let mut all = vec![root];
    let mut index = 0;
    while let Some(process) = all.get(index).copied() {
        let threads = format!("/proc/{process}/task");
        for thread in fs::read_dir(&threads).with_context(|| threads.clone())? {
            // A thread may end meanwhile.
            let children = fs::read_to_string(thread?.path().join("children")).unwrap_or_default();
            all.extend(
                children
                    .split_whitespace()
                    .filter_map(|pid| pid.parse::<i32>().ok()),
            );
        }
        index += 1;
    }
    Ok(all)
}

/// Returns the total CPU time of a process tree. The kernel counts it in nanoseconds, and includes threads
/// that have exited.
pub fn cpu_time(root: i32) -> Result<Duration> {
    let times = process_tree(root)?.into_iter().map(|process| {
        let clock = clock_getcpuclockid(Pid::from_raw(process))?;
        Ok(Duration::from(clock_gettime(clock)?))
    });
    let times: nix::Result<Vec<Duration>> = times.collect();
    Ok(times.context("CPU time of a proxy")?.into_iter().sum())
}

/// Returns the resident memory of a process tree in MiB. Shared pages (mostly the executable) count once,
/// even if other processes map them too.
pub fn memory(root: i32) -> Result<f64> {
    let mut private = 0.0;
    let mut shared = 0.0_f64;
    for process in process_tree(root)? {
        let path = format!("/proc/{process}/smaps_rollup");
        let text = fs::read_to_string(&path).with_context(|| path.clone())?;
        private += sum_kib(&text, "Private_");
        shared = shared.max(sum_kib(&text, "Shared_"));
    }
    Ok((private + shared) / 1024.0)
}

/// Sums the KiB values of all lines with the given prefix.
fn sum_kib(text: &str, prefix: &str) -> f64 {
    let lines = text.lines().filter(|line| line.starts_with(prefix));
    let sizes = lines.filter_map(|line| line.split_whitespace().nth(1)?.parse::<f64>().ok());
    sizes.sum()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn cpu_time_includes_children() {
        // An idle shell with a busy child. The test's own process is of no use here, because the children of
        // other tests come and go.
        let script = "sh -c 'for n in $(seq 20000); do :; done; echo $$; read line'; true";
        let mut shell = Command::new("sh")
            .args(["-c", script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(shell.stdout.take().unwrap()).lines();
        let child = lines.next().unwrap().unwrap().parse().unwrap();
        let parent = shell.id().cast_signed();
        let of_child = cpu_time(child).unwrap();
        assert!(of_child > Duration::ZERO && cpu_time(parent).unwrap() > of_child);
        assert!(memory(child).unwrap() < memory(parent).unwrap());
        drop(shell.stdin.take());
        shell.wait().unwrap();
    }

    #[test]
    fn sums_lines_with_same_key() {
        let text = "Rss: 9 kB\nShared_Clean:  1 kB\nShared_Dirty: 2 kB\nPrivate_Clean: 4 kB\n";
        assert_eq!((sum_kib(text, "Shared_"), sum_kib(text, "Private_")), (3.0, 4.0));
    }
}
