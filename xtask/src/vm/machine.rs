//! Starts qemu for `cargo xtask vm`, and sets the guest's memory and CPU count. Runs the tests in the guest and shows their output.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use skep_tests::until;

use super::kernel::Kernel;
use crate::step;

const GUEST: &str = include_str!("guest.sh");
const MEMORY: &str = "6G";
const CPUS: &str = "2";
const BEGIN: &str = "skep-vm: begin";
const END: &str = "skep-vm: end ";

/// Runs commands in the guest, one after the other, and shows what they say; fails if one did.
pub fn run(kernel: &Kernel, commands: &[String], kvm: bool) -> Result<()> {
    let folder = skep_tests::target_dir().join("vm");
    let script = folder.join("guest.sh");
    fs::write(&script, text(kernel, commands)).with_context(|| script.display().to_string())?;
    let _files = Files::share(&folder)?;
    let mut machine = Process::start(qemu(kernel, &folder, &script, kvm).stdout(Stdio::piped()))?;
    let console = machine.0.stdout.take().context("the guest's console")?;
    let result = follow(BufReader::new(console))?;
    machine.0.wait()?;
    match result {
        Some(0) => Ok(()),
        Some(failed) => bail!("{failed} of {} targets failed", commands.len()),
        None => bail!("the guest ended before its tests"),
    }
}

fn text(kernel: &Kernel, commands: &[String]) -> String {
    let workspace = skep_tests::workspace().display();
    let lines: Vec<String> = commands
        .iter()
        .map(|command| format!("cd {workspace} && {command} || result=$((result + 1))"))
        .collect();
    // Tests look whether their helpers are built: another cargo, or another rustc, would build them anew.
    let environment = ["PATH", "HOME", "CARGO_HOME", "RUSTUP_HOME", "CARGO_TARGET_DIR"]
        .into_iter()
        .filter_map(|name| Some(format!("export {name}='{}'\n", std::env::var(name).ok()?)));
    format!(
        "WORKSPACE='{workspace}'\nMODULES='{}'\nCOMMANDS='{}'\n{}{GUEST}",
        kernel.modules().display(),
        lines.join("\n"),
        environment.collect::<String>()
    )
}

/// Prints the console from where the guest's own start is over; answers how many commands failed.
fn follow(console: impl BufRead) -> Result<Option<u32>> {
    let (mut begun, mut result) = (false, None);
    for line in console.split(b'\n') {
        let line = line?;
        let line = String::from_utf8_lossy(&line);
        let line = line.trim_end();
        if let Some(number) = line.strip_prefix(END) {
            result = number.parse().ok();
        } else if begun && result.is_none() {
            println!("{line}");
        }
        begun |= line.ends_with(BEGIN);
    }
    Ok(result)
}

fn qemu(kernel: &Kernel, folder: &Path, script: &Path, kvm: bool) -> Command {
    let memory = format!("memory-backend-memfd,id=memory,size={MEMORY},share=on");
    let files = format!("socket,id=files,path={}", socket(folder).display());
    let mut command = step::bound(&Command::new("qemu-system-x86_64"));
    command.args(["-nodefaults", "-no-reboot", "-nographic", "-serial", "stdio"]);
    command.args(["-machine", "q35,memory-backend=memory", "-cpu", "max"]);
    command.args(["-accel", if kvm { "kvm" } else { "tcg,thread=multi" }]);
    command.args(["-smp", CPUS, "-m", MEMORY, "-object", &memory]);
    command.args([
        "-chardev",
        &files,
        "-device",
        "vhost-user-fs-pci,chardev=files,tag=host",
    ]);
    command.arg("-kernel").arg(kernel.image());
    command.arg("-initrd").arg(kernel.initial_files());
    let line = format!("console=ttyS0 quiet panic=-1 skep-vm={}", script.display());
    command.args(["-append", &line]).stdin(Stdio::null());
    command
}

/// Killed when dropped.
struct Process(Child);

impl Process {
    fn start(command: &mut Command) -> Result<Self> {
        let started = command.spawn();
        Ok(Self(
            started.with_context(|| skep_tests::command::describe(command))?,
        ))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Already gone is as good.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// virtiofsd, which gives the guest this machine's root folder.
struct Files {
    _process: Process,
}

fn socket(folder: &Path) -> PathBuf {
    folder.join("files.sock")
}

impl Files {
    fn share(folder: &Path) -> Result<Self> {
        let program = crate::setup::VIRTIOFSD
            .iter()
            .find(|path| Path::new(path).exists());
        let program = program.context("virtiofsd is missing")?;
        let socket = socket(folder);
        match fs::remove_file(&socket) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        let log = fs::File::create(folder.join("virtiofsd.log"))?;
        let mut command = step::bound(&Command::new(program));
        command.arg(format!("--socket-path={}", socket.display()));
        command.args(["-o", "source=/", "-o", "sandbox=chroot", "-o", "cache=always"]);
        let mut process = Process::start(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log))?;
        until("virtiofsd", Duration::from_secs(10), || {
            ensure!(
                process.0.try_wait()?.is_none(),
                "it has ended, see {}",
                folder.join("virtiofsd.log").display()
            );
            Ok(socket.exists().then_some(()))
        })?;
        Ok(Self { _process: process })
    }
}
