//! Downloads the distribution's cloud kernel for `cargo xtask vm`, and packs the files that the kernel needs
//! to boot (initramfs).

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::command;

use super::rootfs;
use crate::architecture::Architecture;
use crate::step;

/// The modules that the guest needs to mount its root file system.
const BOOT_MODULES: [&str; 3] = ["virtiofs", "virtio_pci", "overlay"];
const INIT: &str = include_str!("init.sh");
const TIMEOUT: Duration = Duration::from_secs(60);

pub struct Kernel {
    /// Such as `6.1.0-59-cloud-amd64`.
    pub release: String,
    pub architecture: Architecture,
    /// The directory with the unpacked package.
    root: PathBuf,
    /// The guest's root file system. With `None`, the guest uses the host's.
    pub rootfs: Option<PathBuf>,
    /// Whether the user chose the package.
    pub is_custom: bool,
}

impl Kernel {
    /// Returns the kernel in `package`, or else the newest cloud kernel that apt knows. The cloud kernel is
    /// downloaded only once, into `dir`.
    pub fn get(dir: &Path, architecture: Architecture, package: Option<&Path>) -> Result<Self> {
        // This package depends on the newest kernel.
        let newest = format!("linux-image-cloud-{}", architecture.debian_name());
        let rootfs = match architecture.is_native() {
            true => None,
            false => Some(rootfs::get(dir, architecture, &newest)?),
        };
        let root = match (package, &rootfs) {
            (Some(package), _) => unpack(dir, package, architecture)?,
            (None, Some(rootfs)) => rootfs.clone(),
            (None, None) => download(dir, &newest)?,
        };
        let release = output(Command::new("ls").arg(root.join("lib/modules")))?;
        let kernel = Self {
            release,
            architecture,
            root,
            rootfs,
            is_custom: package.is_some(),
        };
        if !kernel
            .modules()
            .join(&kernel.release)
            .join("modules.dep")
            .exists()
        {
            output(
                Command::new("depmod")
                    .arg("--basedir")
                    .arg(&kernel.root)
                    .arg(&kernel.release),
            )?;
        }
        kernel.pack_initramfs()?;
        Ok(kernel)
    }

    pub fn image(&self) -> PathBuf {
        self.root.join("boot").join(format!("vmlinuz-{}", self.release))
    }

    pub fn initramfs(&self) -> PathBuf {
        self.root.join("initial.cpio")
    }

    /// The directory that the guest mounts as /lib/modules.
    pub fn modules(&self) -> PathBuf {
        self.root.join("lib/modules")
    }

    /// Packs the initramfs: busybox, the init script, and the modules in load order.
    fn pack_initramfs(&self) -> Result<()> {
        let dir = self.root.join("initial");
        fs::create_dir_all(dir.join("modules"))?;
        let busybox = self
            .rootfs
            .as_deref()
            .unwrap_or(Path::new("/"))
            .join("bin/busybox");
        fs::copy(&busybox, dir.join("busybox")).with_context(|| format!("copy {}", busybox.display()))?;
        fs::write(dir.join("init"), INIT)?;
        fs::set_permissions(dir.join("init"), fs::Permissions::from_mode(0o755))?;
        for (index, file) in self.boot_modules()?.iter().enumerate() {
            let name = file.file_name().context("a module's name")?.to_string_lossy();
            fs::copy(file, dir.join(format!("modules/{index:02}-{name}")))
                .with_context(|| format!("copy {}", file.display()))?;
        }
        let pack = "find . | /bin/busybox cpio -o -H newc > ../initial.cpio.new && mv ../initial.cpio.new ../initial.cpio";
        output(Command::new("sh").args(["-c", pack]).current_dir(&dir))?;
        Ok(())
    }

    fn boot_modules(&self) -> Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        let mut visited = BTreeSet::new();
        for module in BOOT_MODULES {
            let mut modprobe = Command::new("modprobe");
            modprobe.arg("--dirname").arg(&self.root);
            modprobe.args(["--set-version", &self.release, "--show-depends", module]);
            let listed = output(&mut modprobe)?;
            let paths = listed.lines().filter_map(|line| line.strip_prefix("insmod "));
            for path in paths.map(|path| Path::new(path.trim()).to_path_buf()) {
                if visited.insert(path.clone()) {
                    files.push(path);
                }
            }
        }
        Ok(files)
    }
}

/// Unpacks the package that `newest` depends on into a directory below `dir`, and returns that directory.
fn download(dir: &Path, newest: &str) -> Result<PathBuf> {
    let depends = output(Command::new("apt-cache").args(["depends", newest]))?;
    let mut packages = depends
        .lines()
        .filter_map(|line| line.trim().strip_prefix("Depends: "));
    let package = packages
        .next_back()
        .with_context(|| format!("apt knows no {newest}: {depends}"))?;
    let root = dir.join(package);
    if !root.exists() {
        let script = r#"apt-get download "$0" && dpkg-deb --extract "$0"_*.deb "$0.new" && rm "$0"_*.deb && mv "$0.new" "$0""#;
        let mut shell = Command::new("sh");
        step::run_quiet(
            "download the kernel",
            shell.args(["-c", script, package]).current_dir(dir),
        )?;
    }
    Ok(root)
}

/// Unpacks a kernel's package into a directory below `dir`, and returns that directory.
fn unpack(dir: &Path, package: &Path, architecture: Architecture) -> Result<PathBuf> {
    let package_arch = output(
        Command::new("dpkg-deb")
            .arg("--field")
            .arg(package)
            .arg("Architecture"),
    )?;
    ensure!(
        package_arch == architecture.debian_name(),
        "{} is for {package_arch}, but the machine is {}: see --arch",
        package.display(),
        architecture.debian_name()
    );
    let root = dir.join("chosen");
    // Since Debian 13, the modules are in /usr/lib.
    let script = r#"rm -rf "$1"; dpkg-deb --extract "$0" "$1"; [ -e "$1/lib" ] || ln -s usr/lib "$1/lib""#;
    step::run_quiet(
        "unpack the kernel",
        Command::new("sh").args(["-ec", script]).arg(package).arg(&root),
    )?;
    ensure!(
        root.join("lib/modules").is_dir(),
        "{} has no kernel modules",
        package.display()
    );
    Ok(root)
}

fn output(command: &mut Command) -> Result<String> {
    command::run(command, TIMEOUT)?.ok()
}
