//! Downloads the distribution's cloud kernel or another one for `cargo xtask vm`, and packs the files that
//! the kernel needs to boot (initramfs).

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

const TIMEOUT: Duration = Duration::from_secs(60);

/// The files that a guest needs to mount its root file system.
pub struct Initramfs {
    /// Distinguishes it from the others for the same kernel.
    pub name: &'static str,
    /// A script for the first process. It finds `/busybox`, and the modules in `/modules`, in load order.
    pub init: &'static str,
    pub modules: &'static [&'static str],
}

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
    /// Returns the kernel in `package`, or else the newest cloud kernel that apt knows. `package` is a file, or
    /// a name that apt knows. A package is downloaded only once, into `dir`.
    pub fn get(dir: &Path, architecture: Architecture, package: Option<&str>) -> Result<Self> {
        let cloud = format!("linux-image-cloud-{}", architecture.debian_name());
        let (file, name) = match package {
            Some(file) if is_file_name(file) => (Some(Path::new(file)), cloud.as_str()),
            name => (None, name.unwrap_or(&cloud)),
        };
        let rootfs = match architecture.is_native() {
            true => None,
            false => Some(rootfs::get(dir, architecture, name)?),
        };
        let root = match (file, &rootfs) {
            (Some(file), _) => unpack(file, dir.join("chosen"), architecture)?,
            (None, Some(rootfs)) => rootfs.clone(),
            (None, None) => download(dir, name, architecture)?,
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
        Ok(kernel)
    }

    /// Whether the kernel has at least this major and minor version.
    pub fn is_at_least(&self, version: (u32, u32)) -> Result<bool> {
        let own = crate::host::kernel_version(&self.release)
            .with_context(|| format!("{} is no kernel release", self.release))?;
        Ok(own >= version)
    }

    pub fn image(&self) -> PathBuf {
        self.root.join("boot").join(format!("vmlinuz-{}", self.release))
    }

    /// The directory that the guest mounts as /lib/modules.
    pub fn modules(&self) -> PathBuf {
        self.root.join("lib/modules")
    }

    /// Packs an initramfs, and returns its path. busybox decompresses the modules when it loads them.
    pub fn pack_initramfs(&self, initramfs: &Initramfs) -> Result<PathBuf> {
        let dir = self.root.join(initramfs.name);
        fs::create_dir_all(dir.join("modules"))?;
        let busybox = match &self.rootfs {
            Some(tree) => tree.join("bin/busybox"),
            None => skep_tests::programs::find("busybox")?,
        };
        fs::copy(&busybox, dir.join("busybox")).with_context(|| format!("copy {}", busybox.display()))?;
        fs::write(dir.join("init"), initramfs.init)?;
        fs::set_permissions(dir.join("init"), fs::Permissions::from_mode(0o755))?;
        for (index, file) in self.module_files(initramfs.modules)?.iter().enumerate() {
            let name = file.file_name().context("a module's name")?.to_string_lossy();
            fs::copy(file, dir.join(format!("modules/{index:02}-{name}")))
                .with_context(|| format!("copy {}", file.display()))?;
        }
        let pack = "find . | busybox cpio -o -H newc > \"$0.new\" && mv \"$0.new\" \"$0\"";
        let archive = dir.with_extension("cpio");
        output(
            Command::new("sh")
                .args(["-c", pack])
                .arg(&archive)
                .current_dir(&dir),
        )?;
        Ok(archive)
    }

    fn module_files(&self, modules: &[&str]) -> Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        let mut visited = BTreeSet::new();
        for module in modules {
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

/// Whether `package` is a path, and not the name of a package.
fn is_file_name(package: &str) -> bool {
    package.contains('/') || Path::new(package).extension().is_some_and(|end| end == "deb")
}

/// Unpacks the package `name` into a directory below `dir`, and returns that directory. For a metapackage,
/// takes the kernel that it depends on.
fn download(dir: &Path, name: &str, architecture: Architecture) -> Result<PathBuf> {
    let depends = output(
        Command::new("apt-cache")
            .args(["depends", name])
            .env("LC_ALL", "C"),
    )
    .with_context(|| format!("apt knows no package {name}"))?;
    let package = depends
        .lines()
        .filter_map(|line| line.trim().strip_prefix("Depends: "))
        .find(|dependency| dependency.starts_with("linux-image-"))
        .unwrap_or(name);
    let root = dir.join(package);
    if !root.exists() {
        let scratch = tempfile::tempdir_in(dir)?;
        let script = r#"apt-get download "$0" && mv ./*.deb kernel.deb"#;
        let mut shell = Command::new("sh");
        step::run_quiet(
            "download the kernel",
            shell.args(["-c", script, package]).current_dir(&scratch),
        )?;
        let file = scratch.path().join("kernel.deb");
        let unpacked =
            unpack(&file, scratch.path().join("root"), architecture).context(package.to_string())?;
        fs::rename(unpacked, &root).with_context(|| format!("make {}", root.display()))?;
    }
    Ok(root)
}

/// Replaces the directory `root` with the files of a kernel's package, and returns it.
fn unpack(package: &Path, root: PathBuf, architecture: Architecture) -> Result<PathBuf> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_is_a_file_or_a_name() {
        assert!(is_file_name("kernel.deb") && is_file_name("./kernel"));
        assert!(!is_file_name("linux-image-6.12.122+deb12-cloud-amd64"));
    }
}
