//! `cargo xtask new-host`: runs the README's two commands in a minimal Debian, and checks that they harm
//! nothing there. `new_host/enter.sh` makes the system, and `new_host/check.sh` runs in it.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use skep_tests::runs::{Process, Run};
use skep_tests::{command, programs, workspace};

use crate::bpf_toolchain::Compiler;
use crate::setup::{self, Purpose};
use crate::{host, root, step};

#[derive(clap::Args)]
pub struct Options {
    /// The Debian release.
    #[arg(long, default_value = "trixie")]
    release: String,
    /// Runs the commands as root, on a system without sudo.
    #[arg(long)]
    root: bool,
    /// The xtask commands to run.
    #[arg(default_values = ["demo", "test"])]
    commands: Vec<String>,
}

/// Tests the last commit. Compiles everything, so it takes as long as both commands on a new machine.
pub fn run(options: &Options) -> Result<()> {
    host::check(&[host::NAMESPACES], false)?;
    setup::run_only(&[Purpose::Rootfs], false)?;
    let inputs = std::path::absolute(skep_tests::target_dir().join("new-host"))?;
    if !root::is_elevated() {
        collect_inputs(&inputs)?;
    }
    root::elevate_without_nodes()?;
    let run = Run::begin("newhost")?;
    let mut unshare = Command::new("unshare");
    unshare
        .args(["--pid", "--mount-proc", "--kill-child", "bash"])
        .arg(workspace().join("xtask/src/new_host/enter.sh"))
        .args([run.data()?, inputs])
        .args([&run.cgroup()?, &options.release])
        .arg(if options.root { "root" } else { "user" })
        .args(&options.commands);
    let result = step::timed(&format!("the commands on Debian {}", options.release), || {
        let mut child = step::with_pdeathsig(&unshare).spawn().context("start unshare")?;
        run.add_process(Process::from_pid(child.id().try_into()?)?)?;
        anyhow::ensure!(child.wait()?.success(), "the check has failed: see above");
        Ok(())
    });
    result.and(run.remove())
}

/// Fills `dir` with a clone, and with links to rustup and its toolchains. The new system gets copies of
/// these, so that it works where rustup must download nothing.
fn collect_inputs(dir: &std::path::Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir).with_context(|| format!("remove {}", dir.display()))?;
    }
    let script = r#"git clone --quiet --depth 1 "file://$PWD" "$0/skep"
        ln -s "$1" "$0/rustup"
        mkdir "$0/toolchains"
        ln -s "$(rustc --print sysroot)" "$0/toolchains/stable-$(rustc --print host-tuple)"
        [ -z "$2" ] || ln -s "$2" "$0/toolchains/""#;
    let mut shell = Command::new("sh");
    shell
        .args(["-ec", script])
        .arg(dir)
        .arg(programs::find("rustup")?);
    shell.args(Compiler::from_rustup(Command::new("rustup")).map(|compiler| compiler.sysroot()));
    command::run(shell.current_dir(workspace()), Duration::from_secs(300))?
        .ok()
        .map(drop)
}
