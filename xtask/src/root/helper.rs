//! `xtask root-helper`: the process that sudo starts. It runs programs as root for one xtask, the *leader*,
//! and for the leader's descendants. It refuses all other processes, including those of the same user.
//!
//! A program is stopped when its client or the leader ends, even by SIGKILL. After the last program, the
//! helper gives the files in the target directory to the user, and exits.

use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::Pid;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use skep_tests::runs::Process;

use super::ownership;
use super::request::Request;
use crate::{environment, step};

/// Short programs are polled more often. A benchmark must not be disturbed.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time between SIGTERM and SIGKILL, in which a test removes its cluster.
const GRACE_PERIOD: Duration = Duration::from_secs(60);
const VARIABLES: [(&str, &str); 7] = [
    (super::ELEVATED_VAR, "1"),
    ("HOME", "/root"),
    ("USER", "root"),
    ("LOGNAME", "root"),
    ("PYTHONDONTWRITEBYTECODE", "1"),
    // A build as root is a bug in xtask. It must fail, and not download a toolchain for root.
    ("CARGO", "/cargo-must-not-run-as-root"),
    ("RUSTUP_AUTO_INSTALL", "0"),
];

#[derive(clap::Args)]
pub struct Options {
    leader: u32,
    uid: u32,
    target_dir: PathBuf,
    #[arg(long, value_enum, default_value_t = Stage::Start)]
    stage: Stage,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Stage {
    Start,
    /// The standard input is the listener.
    Listen,
    /// Only gives the user the files.
    Finish,
}

pub fn run(options: &Options) -> Result<()> {
    let restore = || ownership::restore(&options.target_dir, options.uid);
    match options.stage {
        // A killed helper may have left files of root.
        Stage::Start => restore().and_then(|()| detach(options)),
        Stage::Listen => listen(options).and(restore()),
        Stage::Finish => restore(),
    }
}

fn listen(options: &Options) -> Result<()> {
    let leader = Process::from_pid(options.leader.try_into()?)?;
    let listener = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    set_socket_timeout(&listener, Timeout::Recv, Some(POLL_INTERVAL))?;
    std::thread::scope(|scope| {
        while leader.is_alive() {
            if let Ok((mut stream, _)) = listener.accept() {
                scope.spawn(move || match serve(&stream, leader, options.uid) {
                    Ok(()) => Ok(()),
                    Err(error) => write!(stream, "{error:#}"),
                });
            }
        }
    });
    Ok(())
}

/// Continues in a new session, because sudo holds the terminal until its command exits.
fn detach(options: &Options) -> Result<()> {
    let listener = UnixListener::bind_addr(&super::address(options.leader)?).context("listen")?;
    let mut setsid = Command::new("setsid");
    setsid.arg("--fork");
    let status = step::wrap(setsid, environment::same_command().arg("--stage=listen"))
        .stdin(OwnedFd::from(listener))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .status()
        .context("start setsid")?;
    ensure!(status.success(), "setsid: {status}");
    Ok(())
}

fn serve(mut stream: &UnixStream, leader: Process, uid: u32) -> Result<()> {
    let client = getsockopt(&stream, sockopt::PeerCredentials)?;
    let is_descendant = ancestry(client.pid()).any(|pid| pid == leader.pid);
    ensure!(
        client.uid() == uid && is_descendant,
        "the client is not a part of the command"
    );
    let mut child = match Request::receive(stream)? {
        Some(mut command) => command
            .envs(VARIABLES)
            .process_group(0)
            .spawn()
            .context("start /bin/sh")?,
        None => return Ok(()),
    };
    let group = Pid::from_raw(child.id().try_into()?);
    stream.set_nonblocking(true)?;
    let started_at = Instant::now();
    let mut stopped_at = None::<Instant>;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        let is_open = stream
            .read(&mut [0])
            .is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        match stopped_at {
            None if !(is_open && leader.is_alive()) => {
                killpg(group, Signal::SIGTERM)?;
                stopped_at = Some(Instant::now());
            }
            Some(time) if time.elapsed() > GRACE_PERIOD => killpg(group, Signal::SIGKILL)?,
            _ => {}
        }
        std::thread::sleep(POLL_INTERVAL.min(started_at.elapsed() / 10));
    };
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    Ok(stream.write_all(&[code.context("the program has no exit code")?.try_into()?])?)
}

/// Returns `pid`, its parent, and so on.
fn ancestry(pid: i32) -> impl Iterator<Item = i32> {
    std::iter::successors(Some(pid), |pid| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
        parent.trim().parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use std::net::Shutdown;

    use nix::unistd::{geteuid, getppid};

    use super::*;

    fn parent() -> Process {
        Process::from_pid(getppid().as_raw()).unwrap()
    }

    /// Returns the helper's response.
    fn request(command: &Command, leader: Process, uid: u32, should_stop: bool) -> Result<u8> {
        let (mut client, server) = UnixStream::pair()?;
        Request::new(command)?.send(&client)?;
        if should_stop {
            client.shutdown(Shutdown::Write)?;
        }
        serve(&server, leader, uid)?;
        let mut code = [0];
        client.read_exact(&mut code)?;
        Ok(code[0])
    }

    #[test]
    fn program_gets_the_clients_variables_but_not_its_directories() {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"[ "$HOME$XDG_CACHE_HOME" = /root ] && exit $CODE"#]);
        shell.envs([("CODE", "7"), ("HOME", "/user"), ("XDG_CACHE_HOME", "/user")]);
        assert_eq!(request(&shell, parent(), geteuid().as_raw(), false).unwrap(), 7);
    }

    #[test]
    fn program_is_stopped_when_its_client_ends() {
        let code = request(
            Command::new("sleep").arg("300"),
            parent(),
            geteuid().as_raw(),
            true,
        );
        assert_eq!(code.unwrap(), 128 + Signal::SIGTERM as u8);
    }

    #[test]
    fn other_users_and_unrelated_processes_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ran");
        let mut touch = Command::new("touch");
        touch.arg(&file);
        let mut other = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let unrelated = Process::from_pid(other.id().try_into().unwrap()).unwrap();
        let uid = geteuid().as_raw();

        request(&touch, unrelated, uid, false).unwrap_err();
        request(&touch, parent(), uid + 1, false).unwrap_err();
        assert!(!file.exists());
        request(&touch, parent(), uid, false).unwrap();
        assert!(file.exists());
        other.wait().unwrap();
    }
}
