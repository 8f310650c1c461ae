//! A file system in memory for one test, in a mount namespace of the test's thread. A test can have only one.
//! Also compares two directories.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sched::{CloneFlags, unshare};
use tempfile::TempDir;

pub const EXT4: &str = "mkfs.ext4 -q -b 4096 -I 256";
/// Inodes of 128 bytes have time stamps in whole seconds, and no time of birth.
pub const EXT4_WITH_SECONDS: &str = "mkfs.ext4 -q -b 4096 -I 128";
pub const XFS: &str = "mkfs.xfs -q";
pub const BTRFS: &str = "mkfs.btrfs -q";

pub struct Disk {
    /// A shared lock, or an exclusive one if the test must run alone. A file lock also works between the
    /// processes of nextest.
    _lock: File,
    base: TempDir,
    pub source: PathBuf,
    pub target: PathBuf,
}

impl Disk {
    /// Creates the empty directories `source` and `target` on a new file system.
    pub fn new(mkfs: &str) -> Self {
        Self::mount(&on_image(mkfs), File::lock_shared)
    }

    /// Like [`Disk::new`], but no other test has a disk at the same time.
    pub fn exclusive(mkfs: &str) -> Self {
        Self::mount(&on_image(mkfs), File::lock)
    }

    pub fn tmpfs() -> Self {
        Self::mount("true", File::lock_shared)
    }

    fn mount(script: &str, lock: fn(&File) -> std::io::Result<()>) -> Self {
        let file = File::open("/proc/self/exe").unwrap();
        lock(&file).unwrap();
        unshare(CloneFlags::CLONE_NEWNS).expect("this test needs root");
        let base = tempfile::tempdir().unwrap();
        sh(
            base.path(),
            "mount --make-rslave /; mount -t tmpfs tmpfs \"$PWD\"",
        );
        sh(
            base.path(),
            &format!("mkdir disk; {script}; mkdir disk/source disk/target"),
        );
        let source = base.path().join("disk/source");
        let target = base.path().join("disk/target");
        Self {
            _lock: file,
            base,
            source,
            target,
        }
    }

    /// The target directory as a power cut would leave it: a copy of the disk, without what only the page
    /// cache has.
    pub fn target_after_power_cut(&self) -> PathBuf {
        sh(
            self.base.path(),
            "! mountpoint -q cut || umount cut; cp image cut.image; mkdir -p cut; mount -o loop cut.image cut",
        );
        self.base.path().join("cut/target")
    }

    pub fn assert_copied(&self) {
        assert_same(&self.source, &self.target);
    }
}

fn on_image(mkfs: &str) -> String {
    format!("truncate -s 400M image; {mkfs} image; mount -o loop image disk")
}

impl Drop for Disk {
    fn drop(&mut self) {
        sh(
            Path::new("/"),
            &format!("umount --lazy {}", self.base.path().display()),
        );
    }
}

/// Runs a script in a directory, and returns its output.
pub fn sh(dir: &Path, script: &str) -> String {
    let output = Command::new("bash")
        .args(["-ec", script])
        .current_dir(dir)
        .env("PWD", dir)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{script}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout.escape_ascii().to_string().replace("\\n", "\n")
}

/// The output of find, sorted.
pub fn list(dir: &Path, format: &str) -> String {
    sh(dir, &format!("find . -printf '%p {format}\\n' | sort"))
}

pub fn assert_same(source: &Path, target: &Path) {
    let format = "%y %m %U %G %n %T@ %l";
    assert_eq!(list(source, format), list(target, format));
    let rsync = "rsync --checksum --dry-run -aHAXS --numeric-ids --delete --itemize-changes";
    assert_eq!(sh(source, &format!("{rsync} ./ {}/", target.display())), "");
}
