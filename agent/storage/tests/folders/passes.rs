//! The last pass does little, and misses no change.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};

use skep_storage::{Options, Progress};

use crate::disk::{BTRFS, Disk, EXT4, EXT4_WITH_SECONDS, XFS, sh};
use crate::session::{Session, options};

const SIZE: u64 = 50 << 20;

#[tokio::test]
async fn only_changed_files_are_read_and_changed_blocks_sent() {
    // Writes to btrfs are not traced, so a pass reads each changed file completely.
    let disk = Disk::new(BTRFS);
    sh(
        &disk.source,
        &format!("head -c {SIZE} /dev/urandom > table; head -c 5M /dev/urandom > untouched"),
    );
    let mut session = Session::start(&disk).await;
    let first = session.settle().await;
    let all = SIZE + (5 << 20);
    assert_eq!(
        *session.progress.borrow(),
        Progress {
            pass: 1,
            read: all,
            to_read: all,
            sent: first.sent
        }
    );
    assert_eq!(session.sender.catch_up().await.unwrap().read, 0);

    let table = File::options()
        .write(true)
        .open(disk.source.join("table"))
        .unwrap();
    for page in (0..SIZE / 8192).step_by(100) {
        table.write_all_at(&[7; 8192], page * 8192).unwrap();
    }
    let last = session.finish().await;
    assert_eq!(last.read, SIZE);
    assert!(last.sent < SIZE * 23 / 1000, "{last:?}");
    disk.assert_copied();
}

#[tokio::test]
async fn renamed_and_replaced_files_are_not_resent() {
    let disk = Disk::new(EXT4);
    sh(
        &disk.source,
        "mkdir dir; for name in a b dir/c d; do head -c 1M /dev/urandom > $name; done",
    );
    let mut session = Session::start(&disk).await;
    session.settle().await;
    sh(
        &disk.source,
        "mv a x; mv b a; mv x b; mv dir other; cp d x; echo more >> x; mv x d",
    );
    let last = session.finish().await;
    assert!(last.sent < 2000, "{last:?}");
    disk.assert_copied();
}

/// The program writes twice to one mapped page. Only its first write faults, unless the page was written back
/// between them.
async fn write_through_mmap(disk: &Disk) {
    let program = "import mmap, sys
file = open('mapped', 'r+b')
pages = mmap.mmap(file.fileno(), 0)
for line in sys.stdin:
    pages[0] = pages[0] + 1
    print(flush=True)";
    // On the source's file system, the receiver would write the page back, too.
    sh(&disk.source, "mount -t tmpfs tmpfs ../target");
    fs::write(disk.source.join("mapped"), [0; 4096]).unwrap();
    let mut command = Command::new("/usr/bin/python3");
    command
        .args(["-c", program])
        .current_dir(&disk.source)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    let mut session = Session::start(disk).await;
    for is_first in [true, false] {
        writeln!(input).unwrap();
        output.read_line(&mut String::new()).unwrap();
        if is_first {
            session.settle().await;
        }
    }
    drop(input);
    assert!(child.wait().unwrap().success());
    session.finish().await;
    assert_eq!(fs::read(disk.target.join("mapped")).unwrap()[0], 2);
}

#[tokio::test]
async fn a_write_through_mmap_is_found_on_ext4() {
    write_through_mmap(&Disk::new(EXT4)).await;
}

#[tokio::test]
async fn a_write_through_mmap_is_found_on_xfs() {
    write_through_mmap(&Disk::new(XFS)).await;
}

#[tokio::test]
async fn a_write_through_mmap_is_found_on_btrfs() {
    write_through_mmap(&Disk::new(BTRFS)).await;
}

#[tokio::test]
async fn a_write_through_mmap_is_found_on_tmpfs() {
    write_through_mmap(&Disk::tmpfs()).await;
}

#[tokio::test]
async fn a_write_in_the_same_second_is_found() {
    let disk = Disk::new(EXT4_WITH_SECONDS);
    // Most rounds fall into one second.
    for round in 0..3 {
        let options = Options {
            settle: Options::default().settle,
            ..options()
        };
        let mut session = Session::with(&disk, options).await.unwrap();
        fs::write(disk.source.join("file"), [round, 0]).unwrap();
        session.pass().await;
        fs::write(disk.source.join("file"), [round, 1]).unwrap();
        session.finish().await;
        assert_eq!(fs::read(disk.target.join("file")).unwrap(), [round, 1]);
    }
}

#[tokio::test]
async fn a_write_that_restores_the_time_stamp_is_found() {
    let disk = Disk::new(EXT4);
    sh(&disk.source, "echo 1 > file; touch -d 2020-01-01 file");
    let mut session = Session::start(&disk).await;
    session.settle().await;
    sh(&disk.source, "echo 2 > file; touch -d 2020-01-01 file");
    session.finish().await;
    disk.assert_copied();
}
