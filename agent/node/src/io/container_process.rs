//! Watches and signals a container's main process through procfs, without the Docker Engine. All other
//! processes of the container end before this one does, because it is the init of their PID namespace.

use std::time::Duration;
use std::{fs, io};

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use skep_common::{FileError, disk};
use skep_docker::core::container::{Container, Health, Phase};
use skep_docker::task_files::TaskFiles;
use skep_host::io::process_stat::{self, Stat};
use tokio::time::{sleep, timeout};

/// The name of a [`Record`] in its task's directory.
const RECORD_FILE: &str = "process.json";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    pid: i32,
    /// In clock ticks since the boot. It tells this process from a later one with the same id.
    started_at: u64,
}

/// The stored record of a task's process. A restarted agent uses it to watch and stop the process
/// without the Engine.
#[derive(Serialize, Deserialize)]
struct Record {
    container_id: String,
    pid: i32,
    stop_signal: String,
}

impl Process {
    /// Returns `None` unless the process exists and its cgroup is named after the container.
    ///
    /// # Errors
    /// procfs cannot be read, so the process may or may not exist.
    pub fn find(container_id: &str, pid: i64) -> io::Result<Option<Process>> {
        let Some(pid) = i32::try_from(pid).ok().filter(|pid| *pid > 1) else {
            return Ok(None);
        };
        let found = process_stat::read(pid).and_then(
            |Stat {
                 starttime: started_at,
                 ..
             }| {
                let groups = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
                Ok(groups
                    .contains(container_id)
                    .then_some(Process { pid, started_at }))
            },
        );
        found.or_else(|error| if is_gone(&error) { Ok(None) } else { Err(error) })
    }

    /// Like [`Self::find`], for a process that was found earlier. If it is gone, the result has ended.
    fn find_again(container_id: &str, pid: i32) -> io::Result<Process> {
        let started_at = u64::MAX;
        Ok(Process::find(container_id, pid.into())?.unwrap_or(Process { pid, started_at }))
    }

    pub fn pid(self) -> i64 {
        self.pid.into()
    }

    /// Whether the process is known to have ended.
    pub fn has_ended(self) -> bool {
        match process_stat::read(self.pid) {
            // A zombie with more threads is a process whose main thread has ended.
            Ok(stat) => (stat.state, stat.num_threads) == ('Z', 1) || stat.starttime != self.started_at,
            Err(error) => is_gone(&error),
        }
    }

    /// Waits for the end of the process. Returns false if it still runs after `limit`.
    pub async fn ends_within(self, limit: Duration) -> bool {
        let ended = async {
            while !self.has_ended() {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(limit, ended).await.is_ok()
    }

    /// Sends a signal, unless the process has ended.
    pub fn signal(self, signal: Signal) -> Result<(), Errno> {
        if self.has_ended() {
            return Ok(());
        }
        match kill(Pid::from_raw(self.pid), signal) {
            Err(Errno::ESRCH) => Ok(()),
            sent => sent,
        }
    }
}

/// Stores the container's process among the files of its task. Blocks on the disk.
pub fn save(files: &TaskFiles, container: &Container, process: Process) -> io::Result<()> {
    let record = Record {
        container_id: container.id.clone(),
        pid: process.pid,
        stop_signal: container.stop_signal.clone(),
    };
    let directory = files.directory(&container.task_id);
    fs::create_dir_all(&directory)?;
    disk::replace_unsynced(&directory.join(RECORD_FILE), &serde_json::to_vec(&record)?)
}

/// Returns what [`save`] has stored. The containers have only their ids, process id and stop signal. A task
/// whose record or process cannot be read is left out. Blocks on the disk.
pub fn load(files: &TaskFiles) -> Result<Vec<(Container, Process)>, FileError> {
    let load_task = |task_id| {
        let bytes = disk::read(&files.directory(&task_id).join(RECORD_FILE)).ok()?;
        let record: Record = serde_json::from_slice(&bytes).ok()?;
        let process = Process::find_again(&record.container_id, record.pid).ok()?;
        let container = Container {
            id: record.container_id,
            task_id,
            phase: Phase::Running { pid: process.pid() },
            is_paused: false,
            health: Health::Unchecked,
            start_period: 0,
            health_output: String::new(),
            is_data_non_local: false,
            dynamic_ports: Vec::new(),
            stop_signal: record.stop_signal,
            writer: None,
            databases: Vec::new(),
            is_inspected: true,
            data_root: None,
        };
        Some((container, process))
    };
    Ok(files.task_ids()?.into_iter().filter_map(load_task).collect())
}

/// Parses a stop signal in Docker's notation, such as `SIGQUIT`, `quit` or `3`. Returns SIGTERM for an empty
/// text, and for real-time signals, which nix cannot send.
pub fn stop_signal(text: &str) -> Signal {
    let name = text.to_ascii_uppercase();
    let signal = match name.parse::<i32>() {
        Ok(number) => Signal::try_from(number),
        Err(_) => format!("SIG{}", name.trim_start_matches("SIG")).parse(),
    };
    signal.unwrap_or(Signal::SIGTERM)
}

/// Whether an error of procfs means that the process does not exist. ESRCH comes if it ends during the read.
fn is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(Errno::ESRCH as i32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_signals_are_parsed_as_in_docker() {
        assert_eq!(["SIGQUIT", "quit", "3"].map(stop_signal), [Signal::SIGQUIT; 3]);
        assert_eq!(["", "SIGRTMIN+3"].map(stop_signal), [Signal::SIGTERM; 2]);
    }

    #[test]
    fn a_lack_of_resources_is_no_exit() {
        let errors = [Errno::ENOENT, Errno::ESRCH, Errno::EMFILE, Errno::ENOMEM];
        assert_eq!(
            errors.map(|errno| is_gone(&errno.into())),
            [true, true, false, false]
        );
    }

    #[test]
    fn a_process_of_another_container_or_with_a_reused_id_is_not_taken() {
        let pid = std::process::id().into();
        assert_eq!(Process::find("no-such-container", pid).unwrap(), None);
        let own = Process::find("", pid).unwrap().unwrap();
        assert!(!own.has_ended());
        let started_at = own.started_at - 1;
        assert!(Process { started_at, ..own }.has_ended());
    }
}
