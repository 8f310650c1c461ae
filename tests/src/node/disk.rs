//! Gives a node a disk of its own, which can fill up, and which loses unsynced data in a power cut.
//!
//! The disk is an ext4 file system on a loop device, and holds the directories of both Skep and Docker. It is
//! mounted only in the node's namespace, so the mount and the loop device end with the node.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::{COMMAND_TIMEOUT, Node};
use crate::namespaces::Namespaces;
use crate::{command, wait};

/// Without barriers, an fsync does not wait for the host's disk. Data counts as stored once the loop device
/// has it.
const MOUNT: &str = r#"
    test -e "$0" || { truncate -s 256M "$0"; mkfs.ext4 -q -m 0 -b 4096 -E lazy_journal_init=1,nodiscard "$0"; }
    mkdir /run/disk
    mount -o loop,barrier=0,noinit_itable "$0" /run/disk
    for name in docker skep; do mkdir -p /run/disk/$name; mount --bind /run/disk/$name /var/lib/$name; done"#;

/// `shutdown` without `-f` stops the file system at once, and writes neither its journal nor its data
/// (xfs_io(8); ext4 has the same ioctl). The canary is a file that the power cut must lose.
const SHUT_DOWN: &str =
    "rm -f /run/disk/canary; echo unsynced >/run/disk/canary; xfs_io -x -c shutdown /run/disk";

/// fallocate takes nearly all blocks without writing them, and dd takes the rest.
const FILL: &str = "fallocate -l 1G /run/disk/fill; LC_ALL=C dd if=/dev/zero of=/run/disk/fill bs=4k oflag=append conv=notrunc";

/// These functions need a cluster with [`own_hardware`](crate::cluster::Builder::own_hardware).
impl Node {
    /// Ends the agent, dockerd and all containers, and drops all data that was not synced. [`Self::start`]
    /// boots the node again.
    pub fn cut_power(&self) -> Result<()> {
        // The link goes down first, so that no other node learns of the disk's errors.
        self.cut()?;
        self.exec(&["sh", "-ec", SHUT_DOWN])?.ok()?;
        self.kill()?;
        // This directory is the node's /run/skep, which a real host has in memory.
        fs::remove_dir_all(&self.directory).with_context(|| format!("remove {}", self.directory.display()))
    }

    /// Whether the last power cut lost a file that was written just before it and not synced.
    pub fn has_lost_unsynced_data(&self) -> Result<bool> {
        Ok(!self.exec(&["test", "-s", "/run/disk/canary"])?.success())
    }

    /// Writes everything to the disk, as the kernel does by itself within half a minute.
    pub fn sync_disk(&self) -> Result<()> {
        self.exec(&["sync", "--file-system", "/run/disk"])?.ok().map(drop)
    }

    /// Takes all free space. Returns whether a write was then refused for lack of space.
    pub fn fill_disk(&self) -> Result<bool> {
        let output = self.exec(&["sh", "-c", FILL])?;
        let is_refusal = |line: &str| line.starts_with("dd:") && line.contains("No space left");
        Ok(output.stderr.lines().any(is_refusal))
    }

    /// Ends [`Self::fill_disk`].
    pub fn free_disk(&self) -> Result<()> {
        self.exec(&["rm", "/run/disk/fill"])?.ok().map(drop)
    }

    pub(super) fn mount_disk(&self, space: &Namespaces) -> Result<()> {
        let image: PathBuf = self.settings.run.data()?.join(&self.name).join("disk");
        // The kernel unmounts a dead node's disk in the background. Until then, mount would return the file
        // system that was shut down.
        wait::until("the release of the node's disk", COMMAND_TIMEOUT, || {
            let mut list = Command::new("losetup");
            let devices = command::run(list.arg("--associated").arg(&image), COMMAND_TIMEOUT)?.ok()?;
            Ok(devices.is_empty().then_some(()))
        })?;
        let mut mount = space.command("sh");
        mount.args(["-ec", MOUNT]).arg(&image);
        command::run(&mut mount, COMMAND_TIMEOUT)?.ok().map(drop)
    }
}
