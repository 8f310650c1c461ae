//! Pins this process to a CPU, reads its CPU time, and keeps a CPU busy (`skep-testbox awake`).

use std::time::Duration;

use nix::sched::{CpuSet, sched_setaffinity};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;

use crate::arguments::Arguments;

/// Keeps a CPU out of its idle states, and leaves as much as possible to its sibling hyperthread.
pub fn awake(arguments: &Arguments<'_>) -> Result<(), String> {
    pin(arguments)?;
    loop {
        std::hint::spin_loop();
    }
}

/// Pins this process to the CPU that `--cpu` names. Where the scheduler puts two programs affects the metrics
/// more than their network.
pub fn pin(arguments: &Arguments<'_>) -> Result<(), String> {
    let Some(text) = arguments.value("--cpu") else {
        return Ok(());
    };
    let number = text.parse().map_err(|error| format!("--cpu {text}: {error}"))?;
    let mut cpus = CpuSet::new();
    cpus.set(number)
        .and_then(|()| sched_setaffinity(Pid::from_raw(0), &cpus))
        .map_err(|error| format!("--cpu {number}: {error}"))
}

/// Returns this process's CPU time so far, in user and kernel mode.
pub fn cpu_time() -> Result<Duration, String> {
    let used = clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID);
    used.map(Duration::from)
        .map_err(|error| format!("time of CPU: {error}"))
}
