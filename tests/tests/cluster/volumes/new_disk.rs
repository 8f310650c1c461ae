//! Moves a database's volume to a disk that is mounted on `_data`, and starts the host without that disk, or with
//! another one. The database must wait instead of running on older files or none, and must not wait otherwise.

use anyhow::{Context, Result, ensure};
use skep_tests::health::wait_for_fault;
use skep_tests::suite::{Test, slow};

use super::backups::{skep, wait_for_text};
use super::unmounted::{ABSENT, Fixture, with_database};

pub const TESTS: &[Test<()>] = &[slow(
    "a_database_never_starts_on_the_files_below_its_disk",
    |()| with_database("newdisk", run),
)];

/// In Docker's data root, so that the disks survive a reboot.
const DISKS: &str = "/var/lib/docker/disks";

fn run(fixture: &Fixture) -> Result<()> {
    write(fixture, "first")?;
    copied_volumes(fixture).context("the volumes are copied")?;
    boot_without_disk(fixture).context("the host boots without the disk")?;
    for kind in ["xfs", "btrfs", "ext4"] {
        other_disks(fixture, kind).context(kind)?;
    }
    copied_back(fixture).context("the files are copied back")
}

fn write(fixture: &Fixture, text: &str) -> Result<()> {
    fixture.shell(&format!("echo {text} >db/_data/file; sync db/_data/file"))?;
    fixture.wait_for_data(2, text)
}

/// Returns the commands that make a blank disk.
fn format(kind: &str, name: &str) -> String {
    format!("mkdir -p {DISKS}; truncate -s 320M {DISKS}/{name}; mkfs.{kind} -q {DISKS}/{name}")
}

fn mount(name: &str) -> String {
    format!("mount -o loop {DISKS}/{name} db/_data")
}

fn ensure_waits(fixture: &Fixture) -> Result<()> {
    wait_for_fault(fixture.manager(), ABSENT)?;
    wait_for_text("mount the disk", || {
        fixture.docker("service ps --no-trunc --filter desired-state=running db")
    })?;
    ensure!(fixture.worker().engine(&["ps", "--quiet"])?.ok()?.is_empty());
    Ok(())
}

fn reboot(fixture: &Fixture) -> Result<()> {
    fixture.worker().kill()?;
    fixture.worker().revive()
}

/// A copy of the data root is as good as the original, until a task has written to the copy.
fn copied_volumes(fixture: &Fixture) -> Result<()> {
    fixture.restart_after("mv db ../original; cp -a ../original db")?;
    write(fixture, "old")?;
    fixture.restart_after("mv db ../copy; mv ../original db")?;
    ensure_waits(fixture)?;
    fixture.restart_after("rm -r db; mv ../copy db")?;
    fixture.wait_for_data(2, "old")?;
    reboot(fixture)?;
    fixture.wait_for_data(2, "old")
}

fn boot_without_disk(fixture: &Fixture) -> Result<()> {
    let (format, mount) = (format("xfs", "new"), mount("new"));
    fixture.restart_after(&format!(
        "{format}; cp db/_data/file ..; {mount}; mv ../file db/_data"
    ))?;
    write(fixture, "new")?;
    reboot(fixture)?;
    ensure_waits(fixture)?;
    fixture.worker().without_dockerd(|| fixture.shell(&mount))?;
    fixture.wait_for_data(2, "new")
}

fn other_disks(fixture: &Fixture, kind: &str) -> Result<()> {
    let data = format!("{}; {}", format(kind, kind), mount(kind));
    fixture.restart_after(&format!(
        "cp db/_data/file ..; umount db/_data; {data}; mv ../file db/_data"
    ))?;
    write(fixture, kind)?;
    // The root of a blank disk has the same inode number.
    let blank = format!("{}; {}", format(kind, "blank"), mount("blank"));
    fixture.restart_after(&format!("umount db/_data; {blank}; rm {DISKS}/blank"))?;
    ensure_waits(fixture)?;
    // As in a restored VM, an image of the disk gets another device number. The blank disk still has the old one.
    let image = format!(
        "cp {DISKS}/{kind} {DISKS}/image; {}; rm {DISKS}/image",
        mount("image")
    );
    fixture.restart_after(&format!("mkdir ../held; mount --bind db/_data ../held; umount db/_data; {image}; umount ../held; rmdir ../held"))?;
    fixture.wait_for_data(2, kind)
}

fn copied_back(fixture: &Fixture) -> Result<()> {
    fixture.restart_after("cp db/_data/file ..; umount db/_data; mv ../file db/_data")?;
    ensure_waits(fixture)?;
    let listed = skep(fixture.manager(), "volume choose db")?;
    ensure!(
        listed.contains("node:node2 (starts with what is in db now"),
        "{listed}"
    );
    skep(fixture.manager(), "volume choose db node:node2 --yes")?;
    fixture.wait_for_data(2, "ext4")?;
    write(fixture, "newest")?;
    // The user has left the disk in /etc/fstab.
    fixture.restart_after(&mount("ext4"))?;
    ensure_waits(fixture)?;
    fixture.restart_after("umount db/_data")?;
    fixture.wait_for_data(2, "newest")
}
