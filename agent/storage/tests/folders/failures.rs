//! Full disks, broken connections, and programs that write when they should not.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use skep_storage::{Options, disk_space};

use crate::disk::{Disk, EXT4, sh};
use crate::session::{Session, options};

#[tokio::test]
async fn a_full_disk_is_named_and_the_copy_resumes_when_there_is_space() {
    let disk = Disk::new(EXT4);
    sh(
        &disk.source,
        "head -c 20M /dev/urandom > data; mount -t tmpfs -o size=16M tmpfs ../target",
    );
    let full = "the target's disk is full: there is no space for \"data\"";
    let careful = Options {
        keep_free: 6 << 20,
        ..options()
    };
    assert_eq!(Session::with(&disk, careful).await.unwrap().fail().await, full);
    assert!(disk_space(&disk.target).unwrap().free >= 6 << 20);
    assert_eq!(Session::start(&disk).await.fail().await, full);

    sh(&disk.source, "mount -o remount,size=32M ../target");
    assert!(Session::start(&disk).await.finish().await.sent < 6 << 20);
    disk.assert_copied();
}

#[tokio::test]
async fn an_idle_sender_notices_that_the_receiver_is_gone() {
    let disk = Disk::tmpfs();
    let mut session = Session::start(&disk).await;
    session.pass().await;
    session.receiver.abort();
    assert!(session.sender.wait_for_failure().await.is_transient());
    assert!(session.sender.finish().await.unwrap_err().is_transient());
    // The cancelled receiver has released the directory.
    Session::start(&disk).await.finish().await;
}

#[tokio::test]
async fn a_write_during_the_last_pass_fails_it() {
    let disk = Disk::new(EXT4);
    // The pass cannot end before the write: the data does not fit into the queues, and only this thread
    // empties them.
    sh(&disk.source, "head -c 60M /dev/urandom > large; echo 1 > small");
    let session = Session::start(&disk).await;
    let mut progress = session.progress.clone();
    let small = disk.source.join("small");
    let write = async {
        progress.wait_for(|progress| progress.to_read > 0).await.unwrap();
        fs::write(small, "longer").unwrap();
    };
    let (error, ()) = tokio::join!(session.fail(), write);
    assert_eq!(
        error,
        "\"small\" changed during the last pass: a program still writes to the directory"
    );
}

#[tokio::test]
async fn too_many_files_are_refused() {
    let disk = Disk::tmpfs();
    sh(&disk.source, "touch {1..1100}");
    let session = Session::with(
        &disk,
        Options {
            memory: 1 << 20,
            ..options()
        },
    )
    .await
    .unwrap();
    assert!(session.fail().await.contains("needs more than 1 MiB of memory"));
}

#[tokio::test]
async fn a_directory_that_becomes_a_link_does_not_lead_out_of_the_source() {
    let disk = Disk::tmpfs();
    sh(
        &disk.source,
        "mkdir dir ../outside; echo own > dir/file; echo secret > ../outside/file; ln -s ../outside link; mkfifo dir/fifo",
    );
    let source = disk.source.clone();
    let stop = std::sync::Arc::new(AtomicBool::new(false));
    let swapper = std::thread::spawn({
        let stop = stop.clone();
        let swap = move |a, b| {
            renameat_with(CWD, source.join(a), CWD, source.join(b), RenameFlags::EXCHANGE).unwrap()
        };
        move || {
            while !stop.load(Ordering::Relaxed) {
                for (a, b) in [("dir", "link"), ("dir", "link"), ("dir/file", "dir/fifo")] {
                    swap(a, b);
                    std::thread::yield_now();
                }
            }
        }
    });
    let mut session = Session::start(&disk).await;
    for _ in 0..100 {
        session.pass().await;
        assert_eq!(sh(&disk.target, "grep -r -D skip secret . || true"), "");
    }
    stop.store(true, Ordering::Relaxed);
    swapper.join().unwrap();
    session.finish().await;
    disk.assert_copied();
}

#[tokio::test]
async fn root_replaced_by_symlink_is_refused() {
    let disk = Disk::tmpfs();
    let mut session = Session::start(&disk).await;
    session.pass().await;
    sh(
        &disk.target,
        "cd ..; mkdir outside; echo secret > outside/file; rmdir source; ln -s outside source",
    );
    assert!(
        session
            .fail()
            .await
            .ends_with("on the source: Too many levels of symbolic links (os error 40)")
    );
    assert_eq!(sh(&disk.target, "ls"), "");

    sh(
        &disk.target,
        "cd ..; rm source; mkdir source; rmdir target; ln -s outside target",
    );
    let refused = Session::with(&disk, options()).await.err().unwrap();
    assert!(
        refused.to_string().contains("on the target: Too many levels"),
        "{refused}"
    );
}
