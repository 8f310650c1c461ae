//! Downloads the distribution's cloud kernel for `cargo xtask vm`, and packs the files that the kernel needs to boot (initramfs).

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use skep_tests::command;

use crate::step;

/// Depends on the newest one.
const NEWEST: &str = "linux-image-cloud-amd64";
/// What the guest needs before it has a root folder.
const FIRST_MODULES: [&str; 3] = ["virtiofs", "virtio_pci", "overlay"];
const INIT: &str = include_str!("init.sh");
const PATIENCE: Duration = Duration::from_secs(60);

pub struct Kernel {
    /// Such as `6.1.0-59-cloud-amd64`.
    pub release: String,
    /// Where the package lies unpacked.
    root: PathBuf,
}

impl Kernel {
    /// The newest one that apt knows; downloaded once.
    pub fn get() -> Result<Self> {
        let depends = output(Command::new("apt-cache").args(["depends", NEWEST]))?;
        let mut packages = depends
            .lines()
            .filter_map(|line| line.trim().strip_prefix("Depends: "));
        let package = packages
            .next_back()
            .with_context(|| format!("apt knows no {NEWEST}: {depends}"))?;
        let release = package.trim_start_matches("linux-image-").to_string();
        let root = skep_tests::target_dir().join("vm").join(&release);
        let kernel = Self { release, root };
        if !kernel.initial_files().exists() {
            kernel.unpack(package)?;
            kernel.pack_initial_files()?;
        }
        Ok(kernel)
    }

    pub fn image(&self) -> PathBuf {
        self.root.join("boot").join(format!("vmlinuz-{}", self.release))
    }

    pub fn initial_files(&self) -> PathBuf {
        self.root.join("initial.cpio")
    }

    /// Folder that the guest is to have as /lib/modules.
    pub fn modules(&self) -> PathBuf {
        self.root.join("lib/modules")
    }

    fn unpack(&self, package: &str) -> Result<()> {
        fs::create_dir_all(&self.root).with_context(|| self.root.display().to_string())?;
        let download = [
            "-c",
            "apt-get download \"$0\" && dpkg-deb --extract \"$0\"_*.deb . && rm \"$0\"_*.deb",
            package,
        ];
        let mut shell = Command::new("sh");
        step::quiet(
            "download the kernel",
            shell.args(download).current_dir(&self.root),
        )?;
        output(
            Command::new("depmod")
                .arg("--basedir")
                .arg(&self.root)
                .arg(&self.release),
        )?;
        Ok(())
    }

    /// busybox, a script, and modules in the order in which they have to be loaded.
    fn pack_initial_files(&self) -> Result<()> {
        let folder = self.root.join("initial");
        fs::create_dir_all(folder.join("modules"))?;
        fs::copy("/bin/busybox", folder.join("busybox")).context("copy /bin/busybox")?;
        fs::write(folder.join("init"), INIT)?;
        fs::set_permissions(folder.join("init"), fs::Permissions::from_mode(0o755))?;
        for (place, file) in self.first_modules()?.iter().enumerate() {
            let name = file.file_name().context("a module's name")?.to_string_lossy();
            fs::copy(file, folder.join(format!("modules/{place:02}-{name}")))
                .with_context(|| format!("copy {}", file.display()))?;
        }
        let pack = "find . | /bin/busybox cpio -o -H newc > ../initial.cpio.new && mv ../initial.cpio.new ../initial.cpio";
        output(Command::new("sh").args(["-c", pack]).current_dir(&folder))?;
        Ok(())
    }

    fn first_modules(&self) -> Result<Vec<PathBuf>> {
        let (mut files, mut known) = (Vec::new(), BTreeSet::new());
        for module in FIRST_MODULES {
            let mut modprobe = Command::new("modprobe");
            modprobe.arg("--dirname").arg(&self.root);
            modprobe.args(["--set-version", &self.release, "--show-depends", module]);
            let listed = output(&mut modprobe)?;
            let paths = listed.lines().filter_map(|line| line.strip_prefix("insmod "));
            for path in paths.map(|path| Path::new(path.trim()).to_path_buf()) {
                if known.insert(path.clone()) {
                    files.push(path);
                }
            }
        }
        Ok(files)
    }
}

fn output(command: &mut Command) -> Result<String> {
    command::run(command, PATIENCE)?.ok()
}
