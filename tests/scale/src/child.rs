//! Starts a copy of this program in another role, on chosen cores. The parent sends requests and the child
//! responds, with one line of JSON each. A child exits when its standard input closes, so no child outlives
//! its parent.

use std::process::Stdio;

use anyhow::{Context, Result};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines, Stdin};
use tokio::process::{ChildStdin, ChildStdout, Command};

/// The numbers of the cores that this process may use.
pub fn cores() -> Result<Vec<usize>> {
    let allowed = sched_getaffinity(Pid::from_raw(0))?;
    let all = 0..CpuSet::count();
    Ok(all.filter(|core| allowed.is_set(*core) == Ok(true)).collect())
}

/// Keeps this thread, and the threads that it starts, on the cores with these numbers. Does nothing for an
/// empty list.
pub fn pin(cores: impl Iterator<Item = String>) -> Result<()> {
    let mut set = CpuSet::new();
    for core in cores {
        set.set(core.parse()?)?;
    }
    if set != CpuSet::new() {
        sched_setaffinity(Pid::from_raw(0), &set)?;
    }
    Ok(())
}

pub struct Child {
    pub pid: u32,
    process: tokio::process::Child,
    requests: ChildStdin,
    responses: Lines<BufReader<ChildStdout>>,
}

impl Child {
    pub fn start(role: &str, cores: &[usize]) -> Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(role).args(cores.iter().map(usize::to_string));
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.kill_on_drop(true).spawn()?;
        Ok(Child {
            pid: process.id().context("the child has no process id")?,
            requests: process.stdin.take().context("the child has no input")?,
            responses: BufReader::new(process.stdout.take().context("the child has no output")?).lines(),
            process,
        })
    }

    pub async fn request<T: DeserializeOwned>(&mut self, message: &impl Serialize) -> Result<T> {
        let line = serde_json::to_string(message)? + "\n";
        self.requests.write_all(line.as_bytes()).await?;
        let response = self.responses.next_line().await?;
        let response = response.with_context(|| format!("process {} has ended", self.pid))?;
        Ok(serde_json::from_str(&response)?)
    }

    /// Sends SIGKILL, and does not wait.
    pub fn kill(&mut self) -> Result<()> {
        Ok(self.process.start_kill()?)
    }
}

/// The child's side.
pub struct Parent(Lines<BufReader<Stdin>>);

impl Parent {
    pub fn listen() -> Parent {
        Parent(BufReader::new(tokio::io::stdin()).lines())
    }

    /// `None`: the parent has ended.
    pub async fn next_request<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        let line = self.0.next_line().await?;
        Ok(line.map(|line| serde_json::from_str(&line)).transpose()?)
    }

    pub fn respond(&self, response: &impl Serialize) -> Result<()> {
        println!("{}", serde_json::to_string(response)?);
        Ok(())
    }
}
