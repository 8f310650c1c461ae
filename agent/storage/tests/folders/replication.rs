//! A standby always has one consistent snapshot and its earlier recovery points, after random changes, broken
//! connections, power cuts and full disks.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use skep_storage::replication::{
    Commit, RecoveryTimes, Replicator, read_status, run_standby, send_back, unpack,
};
use skep_storage::{Error, Options, receive};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::disk::{BTRFS, Disk, EXT4, XFS, assert_same, sh};
use crate::random::{Changes, apply, changes, check};
use crate::session::{SETTLE_TIME, breaking_pipe, options};

const DIR_NAMES: [&str; 2] = ["one", "two"];
const NEWEST: i64 = i64::MAX;

struct Pair {
    replicator: Replicator,
    standby: JoinHandle<Error>,
}

fn create_dirs(parent: &Path) -> Vec<PathBuf> {
    let dirs = DIR_NAMES.map(|name| parent.join(name)).to_vec();
    dirs.iter().for_each(|dir| fs::create_dir_all(dir).unwrap());
    dirs
}

impl Pair {
    async fn start(disk: &Disk) -> Pair {
        Pair::with(disk, options(), u64::MAX).await.unwrap()
    }

    /// The connection breaks after the source has sent `bytes`.
    async fn with(disk: &Disk, options: Options, bytes: u64) -> Result<Pair, Error> {
        let ((near, far), location) = (breaking_pipe(bytes), disk.target.clone());
        let holding = async move {
            run_standby(far, &location, DIR_NAMES.len(), options, watch::Sender::default()).await
        };
        let standby = tokio::spawn(holding);
        match Replicator::start(near, create_dirs(&disk.source), options).await {
            Ok(replicator) => Ok(Pair { replicator, standby }),
            Err(error) => standby.await.map(|_| Err(error)).unwrap(),
        }
    }

    /// Returns the bytes that the round has sent before the freeze.
    async fn round(&mut self, at: i64) -> Result<u64, Error> {
        let (pass, _) = self.replicator.catch_up().await?;
        self.replicator.capture().await??;
        self.replicator.end_round(commit(at)).await.map(|()| pass.sent)
    }

    async fn end(self) -> Error {
        drop(self.replicator);
        self.standby.await.unwrap()
    }
}

fn recovery_times(disk: &Disk) -> RecoveryTimes {
    read_status(&disk.target).unwrap().times.unwrap()
}

fn commit(at: i64) -> Option<Commit> {
    Some(Commit {
        at,
        ..Commit::default()
    })
}

/// Saves the current state of the source in the directory `expected-AT`.
fn save_expected(disk: &Disk, at: i64) {
    sh(
        &disk.source,
        &format!("rm -rf ../expected-{at}; cp -a . ../expected-{at}"),
    );
}

/// Unpacks the recovery point beside the copy, and compares it with what [`save_expected`] has kept.
async fn assert_recovery_point(disk: &Disk, copy: &Path, requested: i64, expected: i64) {
    let unpacked = copy.with_file_name("unpacked");
    sh(copy, "rm -rf ../unpacked");
    unpack(copy, requested, create_dirs(&unpacked), options())
        .await
        .unwrap();
    for name in DIR_NAMES {
        let expected = disk
            .source
            .with_file_name(format!("expected-{expected}"))
            .join(name);
        // The unpacked files have another link in the copy.
        sh(
            copy,
            &format!("rm -rf ../plain; cp -a ../unpacked/{name} ../plain"),
        );
        assert_same(&expected, &copy.with_file_name("plain"));
    }
}

#[derive(Clone, Debug)]
enum RoundEnd {
    Commit,
    /// The freeze took too long.
    Skip,
    /// A new session breaks after this many bytes.
    Break(u64),
}

/// The changes before the round, before the freeze, and after the freeze.
type Round = ([Changes; 3], RoundEnd);

async fn run(disk: &Disk, rounds: Vec<Round>) {
    sh(&disk.source, "rm -rf ./* ../target/* ../expected-*");
    let mut pair = Pair::start(disk).await;
    let mut recovery_points = Vec::new();
    for (at, ([before, late, after], end)) in (1..).zip(rounds) {
        let change = |changes, shift: i64| {
            apply(
                &disk.source.join(DIR_NAMES[((at + shift) / 3 % 2) as usize]),
                changes,
            )
        };
        change(&before, 0);
        if let RoundEnd::Break(bytes) = end {
            pair.end().await;
            save_expected(disk, at);
            if let Ok(mut broken) = Pair::with(disk, options(), bytes).await {
                let result = broken.round(at).await;
                assert!(result.err().is_none_or(|error| error.is_transient()));
                broken.end().await;
            }
            let times = read_status(&disk.target).unwrap().times;
            recovery_points.extend(times.map(|times| times.newest_at).filter(|newest| *newest == at));
            pair = Pair::start(disk).await;
            continue;
        }
        if at % 3 != 0 {
            // The freeze skips only files that have settled.
            tokio::time::sleep(2 * SETTLE_TIME).await;
        }
        pair.replicator.catch_up().await.unwrap();
        change(&late, 1);
        save_expected(disk, at);
        pair.replicator.capture().await.unwrap().unwrap();
        change(&after, 0);
        let commit = commit(at).filter(|_| matches!(end, RoundEnd::Commit));
        pair.replicator.end_round(commit.clone()).await.unwrap();
        recovery_points.extend(commit.map(|commit| commit.at));
    }
    pair.end().await;
    assert_eq!(
        unpack(&disk.target, 0, Vec::new(), options()).await,
        Err(Error::NoRecoveryPoint)
    );
    for at in &recovery_points {
        assert_recovery_point(disk, &disk.target, *at, *at).await;
    }
    if let Some(last) = recovery_points.last() {
        assert_recovery_point(disk, &disk.target, NEWEST, *last).await;
    }
}

fn check_random_rounds(mkfs: &str) {
    let disk = Disk::new(mkfs);
    let bytes = prop_oneof![0..2000u64, 0..2_000_000u64];
    let end = prop_oneof![4 => Just(RoundEnd::Commit), 1 => Just(RoundEnd::Skip), 1 => bytes.prop_map(RoundEnd::Break)];
    let rounds = vec(([changes(), changes(), changes()], end), 2..7);
    check(6, &rounds, async |rounds| run(&disk, rounds).await);
}

#[test]
fn each_recovery_point_comes_back_as_it_was() {
    check_random_rounds(EXT4);
}

#[test]
fn each_recovery_point_comes_back_as_it_was_with_reflinks() {
    check_random_rounds(XFS);
}

/// Changes a part of a large file in each directory.
fn write(disk: &Disk, mebibytes: u32) {
    let script = format!(
        "for f in one two; do mkdir -p $f; dd status=none conv=notrunc if=/dev/urandom of=$f/table bs=1M count={mebibytes}; done"
    );
    sh(&disk.source, &script);
}

#[tokio::test]
async fn on_xfs_the_freeze_reads_no_large_file() {
    freeze_with_reflinks(XFS).await;
}

#[tokio::test]
async fn on_btrfs_the_freeze_reads_no_large_file() {
    freeze_with_reflinks(BTRFS).await;
}

async fn freeze_with_reflinks(mkfs: &str) {
    let disk = Disk::new(mkfs);
    write(&disk, 8);
    let mut pair = Pair::start(&disk).await;
    pair.replicator.catch_up().await.unwrap();
    write(&disk, 1);
    save_expected(&disk, 1);
    assert_eq!(pair.replicator.capture().await.unwrap().unwrap().read, 0);
    write(&disk, 2);
    pair.replicator.end_round(commit(1)).await.unwrap();
    pair.end().await;
    assert_recovery_point(&disk, &disk.target, 1, 1).await;
}

#[tokio::test]
async fn on_xfs_only_the_reported_blocks_of_a_reflink_are_sent() {
    let disk = Disk::new(XFS);
    write(&disk, 20);
    let mut pair = Pair::start(&disk).await;
    pair.replicator.catch_up().await.unwrap();
    write(&disk, 17);
    save_expected(&disk, 1);
    assert_eq!(pair.replicator.capture().await.unwrap().unwrap().read, 0);
    write(&disk, 18);
    pair.replicator.end_round(commit(1)).await.unwrap();
    pair.round(2).await.unwrap();
    save_expected(&disk, 2);
    pair.end().await;
    assert_recovery_point(&disk, &disk.target, 1, 1).await;
    assert_recovery_point(&disk, &disk.target, 2, 2).await;
}

#[tokio::test]
async fn idle_data_needs_no_freeze_and_no_history() {
    let disk = Disk::new(EXT4);
    write(&disk, 2);
    let mut pair = Pair::start(&disk).await;
    tokio::time::sleep(SETTLE_TIME).await;
    assert!(
        !pair.replicator.catch_up().await.unwrap().1,
        "the target has no recovery point yet"
    );
    pair.round(1).await.unwrap();
    let (pass, is_current) = pair.replicator.catch_up().await.unwrap();
    assert_eq!((pass.read, is_current), (0, true));
    pair.replicator.end_round(commit(2)).await.unwrap();
    let times = recovery_times(&disk);
    let history_bytes = read_status(&disk.target).unwrap().history_bytes;
    assert_eq!((times.newest_at, times.changed_at, history_bytes), (2, 1, 0));
    sh(&disk.source, "chmod 600 two/table");
    assert!(!pair.replicator.catch_up().await.unwrap().1);
}

/// The test cuts the power between rounds. It rebuilds the states in the middle of a commit from their files.
#[tokio::test]
async fn a_crash_leaves_the_old_recovery_point_or_the_new_one() {
    let disk = Disk::new(EXT4);
    write(&disk, 2);
    save_expected(&disk, 1);
    let mut pair = Pair::start(&disk).await;
    pair.round(1).await.unwrap();
    assert_recovery_point(&disk, &disk.target_after_power_cut(), NEWEST, 1).await;

    write(&disk, 3);
    sh(&disk.source, "echo new >one/new; truncate -s 100 two/table");
    save_expected(&disk, 2);
    pair.replicator.catch_up().await.unwrap();
    // The link keeps the journal, which the commit completes and then removes.
    sh(&disk.target, "cp -a . ../before; ln redo-2 ../journal; sync");
    assert_recovery_point(&disk, &disk.target_after_power_cut(), NEWEST, 1).await;
    pair.round(2).await.unwrap();
    assert_recovery_point(&disk, &disk.target_after_power_cut(), NEWEST, 2).await;
    pair.end().await;

    // The head is replaced, and none of the journal is applied.
    sh(&disk.target, "cp ../before/files/* files; cp ../journal redo-2");
    assert_recovery_point(&disk, &disk.target, NEWEST, 2).await;
    // All of the journal is applied, and the journal is still there.
    sh(&disk.target, "cp ../journal redo-2");
    assert_recovery_point(&disk, &disk.target, NEWEST, 2).await;
    assert_recovery_point(&disk, &disk.target, 1, 1).await;
}

#[tokio::test]
async fn initial_copy_resumes_after_disconnect() {
    let disk = Disk::new(EXT4);
    write(&disk, 8);
    save_expected(&disk, 1);
    let mut broken = Pair::with(&disk, options(), 14 << 20).await.unwrap();
    broken.round(1).await.unwrap_err();
    broken.end().await;
    assert_eq!(
        unpack(&disk.target, NEWEST, Vec::new(), options()).await,
        Err(Error::NoRecoveryPoint)
    );
    // The target drops what is still in its queue when the connection breaks.
    let mut pair = Pair::with(&disk, options(), 15 << 20).await.unwrap();
    pair.round(1).await.unwrap();
    pair.end().await;
    assert_recovery_point(&disk, &disk.target, 1, 1).await;
}

#[tokio::test]
async fn history_is_pruned_by_age_and_space_except_last_recovery_point() {
    let disk = Disk::new(EXT4);
    let disk_space = || skep_storage::disk_space(&disk.target).unwrap().free;
    write(&disk, 4);
    sh(&disk.source, "head -c 4M /dev/urandom >one/doomed");
    let mut pair = Pair::start(&disk).await;
    for at in 1..4 {
        pair.round(at).await.unwrap();
        sh(&disk.source, "rm -f one/doomed");
        write(&disk, 4);
    }
    pair.end().await;
    assert_eq!(recovery_times(&disk).oldest_at, 1);

    save_expected(&disk, 4);
    let brief = Options {
        history: Duration::ZERO,
        ..options()
    };
    let mut pair = Pair::with(&disk, brief, u64::MAX).await.unwrap();
    pair.round(4).await.unwrap();
    pair.end().await;
    let held = read_status(&disk.target).unwrap();
    assert_eq!((held.times.unwrap().oldest_at, held.history_bytes), (4, 0));
    assert_eq!(
        sh(&disk.target, "ls -x; ls files | wc -l"),
        "files  head  index-4\n2\n"
    );

    write(&disk, 4);
    save_expected(&disk, 5);
    let mut pair = Pair::start(&disk).await;
    pair.round(5).await.unwrap();
    pair.end().await;
    write(&disk, 30);
    let tight = Options {
        keep_free: disk_space() - (10 << 20),
        ..options()
    };
    let mut pair = Pair::with(&disk, tight, u64::MAX).await.unwrap();
    let error = pair.round(6).await.unwrap_err();
    assert!(
        error.to_string().contains("disk is full") && !error.is_transient(),
        "{error}"
    );
    pair.end().await;
    assert_eq!(recovery_times(&disk).oldest_at, 5);
    assert_recovery_point(&disk, &disk.target, NEWEST, 5).await;
}

#[tokio::test]
async fn later_rounds_keep_unpacked_data_and_repair_damaged_copy() {
    let disk = Disk::new(EXT4);
    let damages = [
        "true",
        "echo x >>head",
        "rm index-*",
        "rm files/*",
        "for f in files/*; do echo x | dd of=$f conv=notrunc; done",
    ];
    write(&disk, 1);
    for (at, damage) in (1..).zip(damages) {
        sh(&disk.target, damage);
        sh(&disk.source, "date +%N | dd of=one/table conv=notrunc");
        save_expected(&disk, at);
        let mut pair = Pair::start(&disk).await;
        pair.round(at).await.unwrap();
        pair.end().await;
        assert_recovery_point(&disk, &disk.target, NEWEST, at).await;
    }
    write(&disk, 1);
    Pair::start(&disk).await.round(6).await.unwrap();
    sh(&disk.target, "cmp ../unpacked/one/table ../expected-5/one/table");
}

#[tokio::test]
async fn a_damaged_history_costs_only_the_earlier_recovery_points() {
    let disk = Disk::new(EXT4);
    let mut pair = Pair::start(&disk).await;
    for at in 1..5 {
        write(&disk, 1);
        save_expected(&disk, at);
        pair.round(at).await.unwrap();
    }
    pair.end().await;
    sh(&disk.target, "echo x >>past-2");
    Pair::start(&disk).await.end().await;
    assert_eq!(recovery_times(&disk).oldest_at, 3);
    assert_recovery_point(&disk, &disk.target, 3, 3).await;
}

#[tokio::test]
async fn unpack_to_another_mount_keeps_files_sparse() {
    let disk = Disk::new(EXT4);
    write(&disk, 1);
    sh(&disk.source, "truncate -s 10G one/table; echo end >>one/table");
    Pair::start(&disk).await.round(1).await.unwrap();
    // The directory above the disk is a tmpfs.
    let elsewhere = disk.source.parent().unwrap().with_file_name("elsewhere");
    unpack(&disk.target, NEWEST, create_dirs(&elsewhere), options())
        .await
        .unwrap();
    assert_same(&disk.source.join("two"), &elsewhere.join("two"));
    assert_eq!(
        sh(&elsewhere, "du -m one/table; tail -c 4 one/table"),
        "2\\tone/table\nend\n"
    );
}

#[tokio::test]
async fn the_backlog_limit_follows_a_growing_file() {
    let disk = Disk::new(EXT4);
    let options = Options {
        max_backlog: 1 << 20,
        ..options()
    };
    let mut pair = Pair::with(&disk, options, u64::MAX).await.unwrap();
    sh(&disk.source, "echo small >one/table");
    pair.round(1).await.unwrap();
    write(&disk, 4);
    save_expected(&disk, 2);
    pair.round(2).await.unwrap();

    // Passes without a commit still reach the limit.
    let mut result = Ok(());
    for _ in 0..3 {
        write(&disk, 4);
        result = result.and(pair.replicator.catch_up().await.map(drop));
    }
    assert_eq!(result.unwrap_err().to_string(), Error::Backlog.to_string());
    pair.end().await;
    assert_recovery_point(&disk, &disk.target, NEWEST, 2).await;
}

/// Leaves 10 MiB of the disk free, beside the reserve for root.
fn fill_disk(disk: &Disk) {
    sh(&disk.source, "sync -f .");
    let bytes = skep_storage::disk_space(&disk.target).unwrap().free - (10 << 20);
    sh(&disk.source, &format!("fallocate -l {bytes} ../filler"));
}

#[tokio::test]
async fn zeros_that_do_not_fit_are_refused_before_the_commit() {
    let disk = Disk::new(EXT4);
    write(&disk, 1);
    save_expected(&disk, 1);
    let mut pair = Pair::start(&disk).await;
    pair.round(1).await.unwrap();
    sh(&disk.source, "head -c 50M /dev/zero >>one/table");
    fill_disk(&disk);
    let error = pair.round(2).await.unwrap_err();
    assert!(error.to_string().contains("disk is full"), "{error}");
    pair.end().await;
    assert_eq!(recovery_times(&disk).newest_at, 1);
    assert_recovery_point(&disk, &disk.target, NEWEST, 1).await;
}

#[tokio::test]
async fn an_undo_journal_that_does_not_fit_ends_the_history() {
    let disk = Disk::new(EXT4);
    let mut pair = Pair::start(&disk).await;
    sh(&disk.source, "head -c 50M /dev/zero >one/table");
    pair.round(1).await.unwrap();
    sh(&disk.source, "echo x >two/deleted");
    pair.round(2).await.unwrap();
    sh(&disk.source, "truncate -s 1 one/table; rm two/deleted");
    save_expected(&disk, 3);
    fill_disk(&disk);
    pair.round(3).await.unwrap();
    pair.end().await;
    let held = read_status(&disk.target).unwrap();
    assert_eq!((held.times.unwrap().oldest_at, held.history_bytes), (3, 0));
    assert_eq!(
        sh(&disk.target, "ls -x; ls files | wc -l"),
        "files  head  index-3\n1\n"
    );
    assert_recovery_point(&disk, &disk.target, NEWEST, 3).await;
}

#[tokio::test]
async fn a_clock_that_falls_behind_does_not_hide_the_history() {
    let disk = Disk::new(EXT4);
    let mut pair = Pair::start(&disk).await;
    for at in [10, 20, 5] {
        sh(&disk.source, &format!("echo {at} >one/table"));
        save_expected(&disk, at);
        pair.round(at).await.unwrap();
    }
    pair.end().await;
    for (requested, expected) in [(10, 10), (20, 20), (NEWEST, 5)] {
        assert_recovery_point(&disk, &disk.target, requested, expected).await;
    }
}

#[tokio::test]
async fn a_clock_that_was_ahead_does_not_block_the_copy() {
    let disk = Disk::new(EXT4);
    let mut pair = Pair::start(&disk).await;
    for at in [10, NEWEST - 2, NEWEST - 1] {
        sh(&disk.source, &format!("echo {at} >one/table"));
        save_expected(&disk, at);
        pair.round(at).await.unwrap();
    }
    pair.replicator.end_round(commit(20)).await.unwrap();
    pair.end().await;
    let times = recovery_times(&disk);
    assert_eq!((times.oldest_at, times.changed_at, times.newest_at), (10, 20, 20));
    assert_recovery_point(&disk, &disk.target, 19, 10).await;
    assert_recovery_point(&disk, &disk.target, 20, NEWEST - 1).await;
}

/// Expects that the recovery point can neither be unpacked nor sent back, because of the file `one/table`.
async fn assert_damaged(disk: &Disk, at: i64) {
    let expected = Err(Error::Damaged("\"table\" has a wrong checksum".to_string()));
    sh(&disk.target, "rm -rf ../unpacked ../returned; mkdir ../returned");
    let dirs = create_dirs(&disk.target.with_file_name("unpacked"));
    assert_eq!(unpack(&disk.target, at, dirs, options()).await, expected);
    sh(&disk.target, "cmp ../unpacked/two/table ../source/two/table");

    let (near, far) = tokio::io::duplex(1 << 20);
    let returned = disk.target.with_file_name("returned");
    let (sent, received) = tokio::join!(
        send_back(near, &disk.target, 0, at, options()),
        receive(far, &returned, options())
    );
    assert_eq!(sent, expected);
    received.unwrap_err();
    assert_eq!(sh(&returned, "ls"), "");
}

#[tokio::test]
async fn a_changed_byte_on_the_standby_is_detected() {
    let disk = Disk::new(EXT4);
    let mut pair = Pair::start(&disk).await;
    sh(
        &disk.source,
        "echo intact >two/table; yes | head -c 3M >one/table",
    );
    pair.round(1).await.unwrap();
    sh(&disk.source, "printf new | dd of=one/table conv=notrunc");
    save_expected(&disk, 2);
    pair.round(2).await.unwrap();
    pair.end().await;

    sh(
        &disk.target,
        "printf X | dd of=undo-1 bs=1 seek=1000 conv=notrunc",
    );
    assert_damaged(&disk, 1).await;
    assert_recovery_point(&disk, &disk.target, NEWEST, 2).await;

    let damage = "printf X | dd of=$(find files -type f -size +1M) bs=1 seek=2000000 conv=notrunc";
    sh(&disk.target, damage);
    assert_damaged(&disk, NEWEST).await;

    // The next session repairs the file.
    let mut pair = Pair::start(&disk).await;
    pair.round(3).await.unwrap();
    pair.end().await;
    assert_recovery_point(&disk, &disk.target, NEWEST, 2).await;
}

#[tokio::test]
async fn a_size_that_the_standby_cannot_store_is_refused_before_the_commit() {
    let mut disk = Disk::new(EXT4);
    // The directory above the disk is a tmpfs, which allows larger files than ext4.
    disk.source = disk.source.parent().unwrap().with_file_name("source");
    let mut pair = Pair::start(&disk).await;
    write(&disk, 1);
    save_expected(&disk, 1);
    pair.round(1).await.unwrap();
    sh(&disk.source, "truncate -s 100T one/table");
    let error = pair.round(2).await.unwrap_err();
    assert!(error.to_string().contains("File too large"), "{error}");
    pair.end().await;
    assert_recovery_point(&disk, &disk.target, NEWEST, 1).await;
}

/// `SKEP_FILES` sets the number of files, to measure the freeze.
#[tokio::test]
async fn freeze_compares_only_changed_files_of_large_dir() {
    let files: usize = std::env::var("SKEP_FILES").map_or(2100, |count| count.parse().unwrap());
    let disk = Disk::new(&format!("{EXT4} -N {}", 6 * files));
    let root = &create_dirs(&disk.source)[0];
    for number in 0..files {
        let directory = root.join((number / 1000).to_string());
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(number.to_string()), "").unwrap();
    }
    tokio::time::sleep(2 * SETTLE_TIME).await;
    let mut pair = Pair::start(&disk).await;
    pair.replicator.catch_up().await.unwrap();
    sh(root, "echo more >>0/5; echo new >1/new; rm 1/1999");
    let pass = pair.replicator.capture().await.unwrap().unwrap();
    println!("{files} files: {pass:?}");
    // Two files, their directories, and the two roots.
    assert_eq!(pass.compared, 6);
    pair.replicator.end_round(commit(1)).await.unwrap();
    pair.end().await;
    save_expected(&disk, 1);
    assert_recovery_point(&disk, &disk.target, 1, 1).await;
}

#[tokio::test]
async fn the_freeze_finds_changes_that_leave_the_time_stamps_of_a_file_alone() {
    let disk = Disk::new(EXT4);
    let root = &create_dirs(&disk.source)[0];
    sh(
        root,
        "mkdir -p a/b c/b d .skep-renamed; echo 1 >a/b/f; echo 2 >c/b/f; ln a/b/f d/link",
    );
    let mut pair = Pair::start(&disk).await;
    let scripts = [
        "mv a/b a/e",
        "mv a/e x; mv c/b a/e; mv x c/b",
        "mv c ../../away",
        "mv ../../away a/back",
    ];
    for (at, script) in (1..).zip(scripts) {
        tokio::time::sleep(2 * SETTLE_TIME).await;
        pair.replicator.catch_up().await.unwrap();
        sh(root, script);
        pair.replicator.capture().await.unwrap().unwrap();
        pair.replicator.end_round(commit(at)).await.unwrap();
        save_expected(&disk, at);
    }
    pair.end().await;
    for at in 1..=4 {
        assert_recovery_point(&disk, &disk.target, at, at).await;
    }
}
