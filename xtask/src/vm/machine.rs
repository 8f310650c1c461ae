//! Starts qemu for `cargo xtask vm`. Runs the tests in the guest and shows their output.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use skep_tests::until;

use super::kernel::{Initramfs, Kernel};
use crate::architecture::Architecture;
use crate::{root, step};

const GUEST_SCRIPT: &str = include_str!("guest.sh");
const INITRAMFS: Initramfs = Initramfs {
    name: "virtiofs",
    init: include_str!("init.sh"),
    modules: &["virtiofs", "virtio_pci", "overlay"],
};
const CPUS: &str = "2";
/// Without `tsc=reliable`, a guest with two CPUs reads the time from the emulated HPET.
const REDUCED_KERNEL_OPTIONS: &str = " tsc=reliable mitigations=off init_on_alloc=0 cryptomgr.notests";
const BEGIN_MARKER: &str = "skep-vm: begin";
const END_MARKER: &str = "skep-vm: end ";

/// The number of random packets for each eBPF program in a foreign guest. The usual number takes too long
/// there.
const FOREIGN_PACKETS: u32 = 100_000;

/// How the guest's processor runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CpuMode {
    Kvm,
    Emulated,
    /// Emulated, without the features of amd64 and of the kernel that are slow to emulate.
    Reduced,
    /// Emulated, and the guest's clock counts 2 ns for each instruction (QEMU's `-icount`). So the timeouts
    /// of dockerd and of the tests do not depend on how slow the emulation is.
    InstructionCounted,
}

/// A virtual machine that can be booted.
pub struct Machine {
    pub kernel: Kernel,
    /// The directory for the files of a run. A guest of another architecture also uses it as the tests'
    /// target directory.
    pub dir: PathBuf,
    pub cpu_mode: CpuMode,
}

/// Boots the guest, runs the commands in order, and shows their output. `memory` is a size for qemu, such as
/// `512M`.
///
/// # Errors
/// When the guest does not boot, or a command fails.
pub fn run(machine: &Machine, memory: &str, commands: &[String]) -> Result<()> {
    let script = machine.dir.join("guest.sh");
    fs::write(&script, guest_script(machine, commands)?).with_context(|| script.display().to_string())?;
    let _files = Virtiofsd::start(&machine.dir)?;
    let mut qemu = qemu(machine, memory, &script);
    qemu.arg("-initrd")
        .arg(machine.kernel.pack_initramfs(&INITRAMFS)?);
    let mut machine = Process::start(qemu.stdout(Stdio::piped()))?;
    let console = machine.0.stdout.take().context("the guest's console")?;
    let result = follow_console(BufReader::new(console))?;
    machine.0.wait()?;
    match result {
        Some(0) => Ok(()),
        Some(failed) => bail!("{failed} of {} targets failed", commands.len()),
        None => bail!("the guest ended before its tests"),
    }
}

fn guest_script(machine: &Machine, commands: &[String]) -> Result<String> {
    let workspace = skep_tests::workspace().display();
    let lines: Vec<String> = commands
        .iter()
        .map(|command| format!("cd {workspace} && {command} || result=$((result + 1))"))
        .collect();
    let preamble = match machine.kernel.rootfs {
        None => host_environment(),
        Some(_) => foreign_environment(&machine.dir)?,
    };
    Ok(format!(
        "WORKSPACE='{workspace}'\nMODULES='{}'\nCOMMANDS={}\n{preamble}{GUEST_SCRIPT}",
        machine.kernel.modules().display(),
        skep_tests::command::quote(&lines.join("\n")),
    ))
}

/// Exports the host's toolchain variables. Tests check whether their helpers are built, and another cargo or
/// rustc would rebuild them.
fn host_environment() -> String {
    let names = ["PATH", "HOME", "CARGO_HOME", "RUSTUP_HOME", "CARGO_TARGET_DIR"].into_iter();
    names
        .filter_map(|name| Some(format!("export {name}='{}'\n", std::env::var(name).ok()?)))
        .collect()
}

/// The sources and the compiled programs get the same paths as on this machine.
fn foreign_environment(dir: &Path) -> Result<String> {
    let target = std::path::absolute(skep_tests::target_dir())?;
    Ok(format!(
        r#"export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root CARGO_TARGET_DIR='{}' SKEP_PACKETS={FOREIGN_PACKETS}
for folder in "$WORKSPACE" '{}'; do mkdir -p "$folder" && mount -n --bind "/host$folder" "$folder"; done
# The packages were only unpacked, so update-alternatives has not run.
ln -sf mawk /usr/bin/awk
"#,
        dir.display(),
        target.display()
    ))
}

/// Prints the console output that follows the guest's boot. Returns the number of failed commands.
fn follow_console(console: impl BufRead) -> Result<Option<u32>> {
    let mut begun = false;
    let mut result = None;
    for line in console.split(b'\n') {
        let line = line?;
        let line = String::from_utf8_lossy(&line);
        let line = line.trim_end();
        if let Some(number) = line.strip_prefix(END_MARKER) {
            result = number.parse().ok();
        } else if begun && result.is_none() {
            println!("{line}");
        }
        begun |= line.ends_with(BEGIN_MARKER);
    }
    Ok(result)
}

fn qemu(machine: &Machine, size: &str, script: &Path) -> Command {
    let kernel = &machine.kernel;
    let (board, cpu, console) = match kernel.architecture {
        Architecture::Amd64 if machine.cpu_mode == CpuMode::Reduced => ("q35", "qemu64", "ttyS0"),
        Architecture::Amd64 => ("q35", "max", "ttyS0"),
        Architecture::Arm64 if machine.cpu_mode == CpuMode::Kvm => ("virt,gic-version=max", "max", "ttyAMA0"),
        // The processor of a Raspberry Pi 5. It supports pages of 4, 16 and 64 KiB.
        Architecture::Arm64 if kernel.is_custom => ("virt", "cortex-a76", "ttyAMA0"),
        // The processor of a Raspberry Pi 4. It has only the oldest instructions of arm64.
        Architecture::Arm64 => ("virt", "cortex-a72", "ttyAMA0"),
    };
    let memory = format!("memory-backend-memfd,id=memory,size={size},share=on");
    let files = format!("socket,id=files,path={}", socket_path(&machine.dir).display());
    let mut command = as_root(format!("qemu-system-{}", kernel.architecture.machine_name()));
    command.args(["-nodefaults", "-no-reboot", "-nographic", "-serial", "stdio"]);
    command.args(["-machine", &format!("{board},memory-backend=memory"), "-cpu", cpu]);
    match machine.cpu_mode {
        CpuMode::Kvm => command.args(["-accel", "kvm"]),
        CpuMode::Emulated | CpuMode::Reduced => command.args(["-accel", "tcg,thread=multi"]),
        CpuMode::InstructionCounted => command.args(["-accel", "tcg,thread=single", "-icount", "shift=1"]),
    };
    command.args(["-smp", CPUS, "-m", size, "-object", &memory]);
    command.args([
        "-chardev",
        &files,
        "-device",
        "vhost-user-fs-pci,chardev=files,tag=host",
    ]);
    command.arg("-kernel").arg(kernel.image());
    let mut line = format!("console={console} quiet panic=-1 skep-vm={}", script.display());
    if machine.cpu_mode == CpuMode::Reduced {
        line += REDUCED_KERNEL_OPTIONS;
    }
    if let Some(tree) = &kernel.rootfs {
        line += &format!(" skep-root={}", tree.display());
    }
    command.args(["-append", &line]).stdin(Stdio::null());
    command
}

/// virtiofsd reads all files of this machine, and only root can connect to it.
fn as_root(program: impl AsRef<std::ffi::OsStr>) -> Command {
    step::with_pdeathsig(&root::command(Command::new(program)))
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
        // Ignore errors, because the process may have exited already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// A running virtiofsd, which shares the host's root directory with the guest.
struct Virtiofsd {
    _process: Process,
}

fn socket_path(dir: &Path) -> PathBuf {
    dir.join("files.sock")
}

impl Virtiofsd {
    fn start(dir: &Path) -> Result<Self> {
        let socket = socket_path(dir);
        match fs::remove_file(&socket) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        let log = fs::File::create(dir.join("virtiofsd.log"))?;
        let mut command = as_root(crate::setup::virtiofsd()?);
        command.arg(format!("--socket-path={}", socket.display()));
        command.args(["-o", "source=/", "-o", "sandbox=chroot", "-o", "cache=always"]);
        let mut process = Process::start(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log))?;
        until("virtiofsd", Duration::from_secs(10), || {
            ensure!(
                process.0.try_wait()?.is_none(),
                "it has ended, see {}",
                dir.join("virtiofsd.log").display()
            );
            Ok(socket.exists().then_some(()))
        })?;
        Ok(Self { _process: process })
    }
}
