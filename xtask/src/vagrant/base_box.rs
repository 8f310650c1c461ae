//! Provides the box that the Vagrantfile names: Debian's public one, or a substitute that is built here.
//!
//! The substitute already has Docker, and starts few services, so that it boots fast enough under emulation.
//! The substitute needs no boot loader, because qemu boots the kernels of `cargo xtask vm` directly.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use skep_tests::target_dir;

use crate::architecture::Architecture;
use crate::package::write;
use crate::step;
use crate::vm::kernel::{Initramfs, Kernel};

/// The number of the machine that boots [`NEWER_KERNEL`]. The others boot Debian 12's default kernel.
pub const NEWER_MACHINE: usize = 2;
pub const NEWER_KERNEL: &str = "linux-image-6.12-cloud-amd64";
const NAME: &str = "debian/bookworm64";
/// Where Vagrant looks for version 0 of [`NAME`], below its home.
const BOX_PATH: &str = "boxes/debian-VAGRANTSLASH-bookworm64/0/libvirt";
const BUILD_SCRIPT: &str = include_str!("box.sh");
const INITRAMFS: Initramfs = Initramfs {
    name: "disk",
    init: include_str!("init.sh"),
    modules: &["virtio_pci", "virtio_blk", "ext4"],
};
/// Without `tsc=reliable`, an emulated guest with two CPUs uses the slow HPET clock. The options after it skip
/// work that is slow under emulation.
const KERNEL_OPTIONS: &str = "console=ttyS0 quiet net.ifnames=0 tsc=reliable apparmor=0 mitigations=off cryptomgr.notests init_on_alloc=0";

pub enum BaseBox {
    /// Needs the internet, for itself and for its provisioning.
    Public,
    Built {
        default: Boot,
        newer: Boot,
    },
}

/// The files that qemu boots.
pub struct Boot {
    image: PathBuf,
    initramfs: PathBuf,
}

/// The directory for the boxes, and for the logs of a failed run.
pub fn dir() -> Result<PathBuf> {
    Ok(std::path::absolute(target_dir().join("vagrant"))?)
}

impl BaseBox {
    /// Downloads or builds the box, unless an earlier run has. The public box is too slow without KVM.
    pub fn get(has_kvm: bool) -> Result<Self> {
        if has_kvm {
            match download(&Self::Public.home()?) {
                Ok(()) => return Ok(Self::Public),
                Err(error) => println!("    the public box is not available, so one is built: {error:#}"),
            }
        }
        let kernel_dir = crate::vm::dir(Architecture::Amd64)?;
        let default = Kernel::get(&kernel_dir, Architecture::Amd64, None)?;
        let newer = Kernel::get(&kernel_dir, Architecture::Amd64, Some(NEWER_KERNEL))?;
        let boot = |kernel: &Kernel| {
            anyhow::Ok(Boot {
                image: kernel.image(),
                initramfs: kernel.pack_initramfs(&INITRAMFS)?,
            })
        };
        let built = Self::Built {
            default: boot(&default)?,
            newer: boot(&newer)?,
        };
        build(&built.home()?, &[default, newer])?;
        Ok(built)
    }

    /// The value for `VAGRANT_HOME`. Both boxes have the same name, so each has a home of its own.
    pub fn home(&self) -> Result<PathBuf> {
        let name = match self {
            Self::Public => "public",
            Self::Built { .. } => "built",
        };
        Ok(dir()?.join(name))
    }

    /// The lines that machine `number` needs in its `config.vm.define` block.
    pub fn machine_options(&self, number: usize) -> Result<String> {
        let Self::Built { default, newer } = self else {
            return Ok(String::new());
        };
        let Boot { image, initramfs } = if number == NEWER_MACHINE { newer } else { default };
        let key = self.home()?.join("ssh-key");
        Ok(format!(
            "    node.ssh.private_key_path = {key:?}\n    \
             node.vm.provider(:libvirt) {{ |m| m.graphics_type = \"none\"; m.kernel = {image:?}; m.initrd = {initramfs:?}; m.cmd_line = {KERNEL_OPTIONS:?} }}\n"
        ))
    }
}

fn download(home: &Path) -> Result<()> {
    let mut shell = Command::new("sh");
    let script = r#"vagrant box list | grep -q "^$0 " || vagrant box add --provider libvirt "$0""#;
    shell.args(["-c", script, NAME]).env("VAGRANT_HOME", home);
    step::run_quiet("download the public box", &mut shell)
}

/// Builds the box again if its script or a kernel has changed.
fn build(home: &Path, kernels: &[Kernel]) -> Result<()> {
    let modules = kernels
        .iter()
        .map(|kernel| kernel.modules().join(&kernel.release));
    let modules: Vec<PathBuf> = modules.collect();
    let stamp = home.join("stamp");
    let wanted = format!("{modules:?}\n{BUILD_SCRIPT}");
    if fs::read_to_string(&stamp).is_ok_and(|built| built == wanted) {
        return Ok(());
    }
    if home.exists() {
        fs::remove_dir_all(home).with_context(|| format!("remove {}", home.display()))?;
    }
    write(&home.join("box.sh"), BUILD_SCRIPT)?;
    // mmdebstrap mounts parts of this machine's /dev below `home`. Its processes and mounts must end with
    // this command, because the next one removes `home`.
    let mut shell = Command::new("unshare");
    shell.args(["--pid", "--mount-proc", "--kill-child", "sh", "box.sh", BOX_PATH]);
    shell.args(modules).current_dir(home);
    step::run_quiet("build a box", &mut step::with_pdeathsig(&shell))?;
    write(&stamp, &wanted)
}
