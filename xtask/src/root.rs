//! Runs the steps that need root. All other steps run as the user, above all cargo and rustup.
//!
//! A command calls sudo once, to start `root/helper.rs`. The helper then starts programs as root until the
//! command ends. Later calls of sudo could not prompt for a password, because they would come from parallel
//! tests in the background, possibly after sudo's timeout.

pub mod helper;
mod ownership;
mod request;

use std::ffi::OsString;
use std::io::{ErrorKind, Read};
use std::net::Shutdown;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::geteuid;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use skep_tests::testbox;

use self::request::Request;
use crate::{environment, prebuild, step};

/// Set for all programs that the helper starts.
const ELEVATED_VAR: &str = "SKEP_XTASK_ELEVATED";

pub fn is_root() -> bool {
    geteuid().is_root()
}

/// Whether the helper has started this process. Everything is installed and built then.
pub fn is_elevated() -> bool {
    std::env::var_os(ELEVATED_VAR).is_some()
}

/// The start of a printed command that needs root.
pub fn sudo_prefix() -> &'static str {
    if is_elevated() { "sudo " } else { "" }
}

/// Makes [`command`] work. `purpose` completes the sentence "This command needs root to".
///
/// # Errors
/// When sudo is missing, or refuses. The error names what works without root.
pub fn authorize(purpose: &str) -> Result<()> {
    if is_root() || connect().is_ok() {
        return Ok(());
    }
    println!("This command needs root to {purpose}, and calls sudo once. It compiles as your user.");
    let problem = match step::wrap(Command::new("sudo"), &helper_command()?).status() {
        Ok(status) if status.success() => return connect().map(drop),
        Ok(_) => "sudo has failed".to_string(),
        Err(error) => format!("sudo cannot be started: {error}"),
    };
    bail!(
        "this command needs root to {purpose}, but {problem}.\n\
         With cmake and make installed, these work without root: `cargo build`, `cargo test` and `cargo xtask test unit`"
    )
}

fn helper_command() -> Result<Command> {
    let mut command = Command::new(environment::xtask());
    command
        .arg("root-helper")
        .args([environment::leader().to_string(), geteuid().to_string()])
        .arg(std::path::absolute(skep_tests::target_dir())?);
    Ok(command)
}

/// Returns a command that runs `command` as root, with the same standard streams. Needs [`authorize`].
pub fn command(command: Command) -> Command {
    if is_root() {
        return command;
    }
    let mut client = Command::new(environment::xtask());
    client.arg("as-root");
    step::wrap(client, &command)
}

/// Returns a function that makes cargo or nextest run the test programs as root. Needs [`authorize`].
pub fn test_runner() -> Result<impl Fn(&mut Command)> {
    let runner = serde_json::to_string(&(environment::xtask(), "as-root"))?;
    let testbox = (!is_root()).then(testbox::build).transpose()?;
    Ok(move |cargo: &mut Command| {
        if let Some(testbox) = &testbox {
            cargo.args(["--config", &format!("target.'cfg(unix)'.runner={runner}")]);
            cargo.env(testbox::PREBUILT_VAR, testbox);
        }
    })
}

/// Returns only as root. For a user, runs the same xtask command as root, and exits with its code. That
/// command skips the set-up and all builds, so call this function after them. Needs [`authorize`].
pub fn elevate() -> Result<()> {
    if !is_root() {
        prebuild::stop()?;
        exit_with(environment::same_command().env(testbox::PREBUILT_VAR, testbox::build()?))?;
    }
    Ok(())
}

/// Like [`elevate`], for a command that starts no node. It works even if nothing can be built.
pub fn elevate_without_nodes() -> Result<()> {
    match is_root() {
        true => Ok(()),
        false => exit_with(&environment::same_command()),
    }
}

fn exit_with(command: &Command) -> Result<()> {
    let code = run_with_helper(command)?;
    finish()?;
    std::process::exit(code.into())
}

/// `xtask as-root PROGRAM ARGUMENTS...`: exits with the program's code.
pub fn run_client(words: &[OsString]) -> Result<()> {
    let (program, arguments) = words.split_first().context("as-root needs a program")?;
    std::process::exit(run_with_helper(Command::new(program).args(arguments))?.into())
}

/// Gives the user the files that root has made, before the shell gets its next command.
pub fn finish() -> Result<()> {
    if !is_root() && environment::leader() == std::process::id() && connect().is_ok() {
        let code = run_with_helper(helper_command()?.arg("--stage=finish"))?;
        ensure!(
            code == 0,
            "some files in the target directory still belong to root"
        );
    }
    Ok(())
}

/// Returns the exit code. After Ctrl-C, waits until the program has cleaned up.
fn run_with_helper(command: &Command) -> Result<u8> {
    let stream = connect()?;
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let handle = signals.handle();
    Request::new(command)?.send(&stream)?;
    let mut response = Vec::new();
    let result = std::thread::scope(|scope| {
        scope.spawn(|| signals.forever().next().map(|_| stream.shutdown(Shutdown::Write)));
        let result = (&stream).read_to_end(&mut response);
        handle.close();
        result
    });
    match response[..] {
        [code] => Ok(code),
        [] => result
            .and(Err(ErrorKind::UnexpectedEof.into()))
            .context("xtask's root helper has ended"),
        _ => bail!("xtask's root helper: {}", String::from_utf8_lossy(&response)),
    }
}

/// An abstract address leaves no file behind. PID namespaces can share a network namespace, so the name also
/// has the start time of the process.
fn address(leader: u32) -> Result<SocketAddr> {
    let started = skep_tests::runs::Process::from_pid(leader.try_into()?)?.started;
    Ok(SocketAddr::from_abstract_name(format!(
        "skep-xtask-{leader}-{started}"
    ))?)
}

fn connect() -> Result<UnixStream> {
    let address = address(environment::leader())?;
    let stream = UnixStream::connect_addr(&address).context("connect to xtask's root helper")?;
    // Any user can bind an abstract address.
    let owner = getsockopt(&stream, sockopt::PeerCredentials)?.uid();
    ensure!(owner == 0, "user {owner} has the address of xtask's root helper");
    Ok(stream)
}
