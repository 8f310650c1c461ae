//! Finds the running dockerd, and reads its settings (`core/dockerd.rs`).

use std::fs;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use parking_lot::Mutex;
use serde_json::Value;
use skep_common::{FileContext, FileError, default_if_not_found, text_file};

use super::process_stat;
use crate::core::dockerd::{CommandLine, DAEMON_JSON, Settings, StartSettings};

const PID_FILE: &str = "/run/docker.pid";
/// Engine 28 has `--firewall-backend` only in its environment.
const BACKEND_VARIABLE: &str = "DOCKER_FIREWALL_BACKEND=";
/// `USER_HZ` is 100 on all supported architectures.
const TICK_MS: u64 = 10;

/// A running dockerd.
pub struct Process {
    /// The process id and its start time in ticks, which differ for each start of dockerd.
    pub id: (u32, u64),
    command: CommandLine,
}

impl Process {
    /// Returns `None` if dockerd does not run. A search by name would also find a dockerd in a container, so this
    /// reads its pid file. If the command line has moved that file, the unit's cgroup has the process.
    pub fn find() -> Option<Process> {
        // A missing or damaged file leaves the default path of the pid file.
        let stored: Value =
            serde_json::from_str(&text_file::read(DAEMON_JSON).unwrap_or_default()).unwrap_or_default();
        let lists = [
            stored["pidfile"].as_str().unwrap_or(PID_FILE),
            "/sys/fs/cgroup/system.slice/docker.service/cgroup.procs",
            "/sys/fs/cgroup/systemd/system.slice/docker.service/cgroup.procs",
        ];
        let mut lists = lists.into_iter().filter_map(|path| fs::read_to_string(path).ok());
        lists.find_map(|pids| {
            pids.lines()
                .find_map(|pid| Process::read(pid.trim().parse().ok()?))
        })
    }

    fn read(pid: u32) -> Option<Process> {
        let words = |name: &str| -> Option<Vec<String>> {
            let bytes = fs::read(format!("/proc/{pid}/{name}")).ok()?;
            Some(
                String::from_utf8_lossy(&bytes)
                    .split('\0')
                    .map(str::to_string)
                    .collect(),
            )
        };
        let mut arguments = words("cmdline").filter(|words| words[0].contains("dockerd"))?;
        let environment = words("environ")?;
        let backend = environment
            .iter()
            .find_map(|entry| entry.strip_prefix(BACKEND_VARIABLE));
        arguments.extend(backend.map(|name| format!("--firewall-backend={name}")));
        let command = CommandLine(arguments);
        Some(Process {
            id: (pid, start_ticks(pid)?),
            command,
        })
    }

    /// Whether another process was started before this dockerd. A change of the clock does not affect the result.
    pub fn is_younger_than(&self, pid: u32) -> bool {
        start_ticks(pid).is_some_and(|started| started < self.id.1)
    }

    /// The time since dockerd's start.
    ///
    /// # Errors
    /// Fails if the clock cannot be read.
    pub fn uptime(&self) -> nix::Result<Duration> {
        let now = Duration::from(clock_gettime(ClockId::CLOCK_BOOTTIME)?);
        Ok(now.saturating_sub(Duration::from_millis(self.id.1 * TICK_MS)))
    }

    /// Returns `None` if dockerd's file has become invalid.
    ///
    /// # Errors
    /// Fails if that file exists but cannot be read.
    pub fn start_settings(&self) -> Result<Option<StartSettings>, FileError> {
        Ok(StartSettings::parse(&self.command, &read_file(&self.command)?))
    }

    /// Reads the settings. dockerd's file may have changed since its start.
    ///
    /// # Errors
    /// Fails if that file exists but cannot be read.
    pub fn settings(&self) -> Result<Settings, FileError> {
        read(&self.command)
    }
}

/// Like [`Process::settings`]. While dockerd is down, the last command line that this process has seen counts.
///
/// # Errors
/// Fails if dockerd's file exists but cannot be read.
pub fn settings() -> Result<Settings, FileError> {
    static LAST: Mutex<CommandLine> = Mutex::new(CommandLine(Vec::new()));
    let running = Process::find();
    let command = {
        let mut last = LAST.lock();
        if let Some(process) = running {
            *last = process.command;
        }
        last.clone()
    };
    read(&command)
}

fn read(command: &CommandLine) -> Result<Settings, FileError> {
    Ok(Settings::parse(command, &read_file(command)?))
}

fn read_file(command: &CommandLine) -> Result<String, FileError> {
    let path = command.config_file();
    default_if_not_found(text_file::read(path)).on_file("read", path)
}

fn start_ticks(pid: u32) -> Option<u64> {
    Some(process_stat::read(pid).ok()?.starttime)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemon_json_is_read_as_people_save_it() {
        for file in skep_saved_files::saved_files("{\n  \"dns\": [\"192.0.2.1\"]\n}\n", None).unwrap() {
            let command = CommandLine(vec![format!("--config-file={}", file.display())]);
            assert_eq!(read(&command).unwrap().dns, ["192.0.2.1"], "{file:?}");
        }
    }
}
