//! Random changes between and during passes, with broken connections and damage to the target. The last pass
//! must repair everything.

use std::cell::Cell;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt, lchown, symlink};
use std::path::Path;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use rustix::fs::{CWD, FallocateFlags, Mode, RenameFlags, XattrFlags};

use crate::disk::{Disk, EXT4, sh};
use crate::session::Session;

/// Few names, so that changes meet each other.
const NAMES: &[&str] = &["a", "b", "c", "d", "a/a", "a/b", "b/a", "a/a/a"];

#[derive(Clone, Debug)]
pub enum Change {
    Write { offset: u64, length: u64, byte: u8 },
    Resize(u64),
    Punch { offset: u64, length: u64 },
    Directory,
    Symlink(&'static str),
    Fifo,
    Link(&'static str),
    Rename(&'static str),
    Swap(&'static str),
    Remove,
    Mode(u32),
    Owner(u32),
    Xattr(Option<u8>),
}

pub type Changes = Vec<(&'static str, Change)>;

#[derive(Clone, Debug)]
enum Pass {
    Plain,
    Settling,
    /// The changes happen during passes.
    During(Changes),
    /// A new session breaks after this many bytes. Then the changes happen to the target.
    Broken(u64, Changes),
}

/// Near the borders of blocks and spans.
fn file_offset() -> impl Strategy<Value = u64> {
    let border = prop::sample::select(&[0u64, 4096, 16 << 10, 32 << 10, 1 << 20, 2 << 20][..]);
    (border, -1..2i64).prop_map(|(border, shift)| border.saturating_add_signed(shift))
}

pub fn changes() -> impl Strategy<Value = Changes> {
    let name = || prop::sample::select(NAMES);
    let change = prop_oneof![
        8 => (file_offset(), file_offset(), 0..3u8).prop_map(|(offset, length, byte)| Change::Write { offset, length, byte }),
        4 => file_offset().prop_map(Change::Resize),
        2 => (file_offset(), file_offset()).prop_map(|(offset, length)| Change::Punch { offset, length }),
        4 => Just(Change::Directory),
        1 => name().prop_map(Change::Symlink),
        1 => Just(Change::Fifo),
        4 => name().prop_map(Change::Link),
        4 => name().prop_map(Change::Rename),
        3 => name().prop_map(Change::Swap),
        3 => Just(Change::Remove),
        1 => (0..0o10000u32).prop_map(Change::Mode),
        1 => (0..3u32).prop_map(Change::Owner),
        2 => prop::option::of(0..2u8).prop_map(Change::Xattr),
    ];
    vec((name(), change), 0..16)
}

fn rounds() -> impl Strategy<Value = Vec<(Changes, Pass)>> {
    let bytes = prop_oneof![0..500u64, 0..2_000_000u64];
    let pass = prop_oneof![
        Just(Pass::Plain),
        Just(Pass::Settling),
        changes().prop_map(Pass::During),
        (bytes, changes()).prop_map(|(bytes, damage)| Pass::Broken(bytes, damage)),
    ];
    vec((changes(), pass), 1..6)
}

/// Returns how many changes were possible. Many are not, such as a write to a directory.
pub fn apply(dir: &Path, changes: &Changes) -> usize {
    changes
        .iter()
        .filter(|(name, change)| apply_one(dir, name, change).is_ok())
        .count()
}

fn apply_one(dir: &Path, name: &str, change: &Change) -> io::Result<()> {
    let path = dir.join(name);
    // Opening a FIFO for both reading and writing does not block.
    let open = || {
        File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
    };
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    match *change {
        Change::Write { offset, length, byte } => {
            open()?.write_all_at(&vec![byte; length as usize], offset)?
        }
        Change::Resize(size) => open()?.set_len(size)?,
        Change::Punch { offset, length } => rustix::fs::fallocate(open()?, punch, offset, length)?,
        Change::Directory => fs::create_dir_all(path)?,
        Change::Symlink(to) => symlink(to, path)?,
        Change::Fifo => rustix::fs::mkfifoat(CWD, path, Mode::RUSR)?,
        Change::Link(to) => fs::hard_link(path, dir.join(to))?,
        Change::Rename(to) => fs::rename(path, dir.join(to))?,
        Change::Swap(with) => {
            rustix::fs::renameat_with(CWD, path, CWD, dir.join(with), RenameFlags::EXCHANGE)?
        }
        Change::Remove => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path))?,
        Change::Mode(mode) => fs::set_permissions(path, Permissions::from_mode(mode))?,
        Change::Owner(id) => lchown(path, Some(id), Some(id + 1))?,
        Change::Xattr(Some(value)) => {
            rustix::fs::lsetxattr(path, "trusted.a", &[value], XattrFlags::empty())?
        }
        Change::Xattr(None) => rustix::fs::lremovexattr(path, "trusted.a")?,
    }
    Ok(())
}

async fn run(disk: &Disk, rounds: Vec<(Changes, Pass)>, last: Changes) {
    sh(&disk.source, "rm -rf ./* ../target/*");
    let mut session = Session::start(disk).await;
    for (changes, pass) in rounds {
        apply(&disk.source, &changes);
        match pass {
            Pass::Plain => drop(session.pass().await),
            Pass::Settling => drop(session.settle().await),
            Pass::During(changes) => {
                let source = disk.source.clone();
                let writer =
                    std::thread::spawn(move || (0..10).map(|_| apply(&source, &changes)).sum::<usize>());
                while !writer.is_finished() {
                    session.pass().await;
                }
                writer.join().unwrap();
            }
            Pass::Broken(bytes, damage) => {
                drop(session.sender);
                session.receiver.await.unwrap().unwrap_err();
                if let Ok(mut broken) = Session::breaking(disk, bytes).await {
                    let result = broken.sender.pass().await;
                    assert!(result.err().is_none_or(|error| error.is_transient()));
                    drop(broken.sender);
                    broken.receiver.await.unwrap().unwrap_err();
                }
                apply(&disk.target, &damage);
                session = Session::start(disk).await;
            }
        }
    }
    apply(&disk.source, &last);
    session.finish().await;
    disk.assert_copied();
}

#[test]
fn the_last_pass_makes_the_target_identical() {
    let disk = Disk::new(EXT4);
    check(30, &(rounds(), changes()), async |(rounds, last)| {
        run(&disk, rounds, last).await
    });
}

/// Runs a test with random input. The input depends on `PROPTEST_RNG_SEED`, and differs between the calls of
/// one test.
pub fn check<S: Strategy>(cases: u32, strategy: &S, test: impl AsyncFn(S::Value)) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let mut config = Config {
        cases,
        source_file: Some(file!()),
        max_shrink_iters: 200,
        ..Config::default()
    };
    if let RngSeed::Fixed(seed) = &mut config.rng_seed {
        thread_local!(static CALLS: Cell<u64> = const { Cell::new(0) });
        *seed = (*seed << 8) | CALLS.replace(CALLS.get() + 1);
    }
    let result = TestRunner::new(config).run(strategy, |input| {
        runtime.block_on(test(input));
        Ok(())
    });
    result.unwrap();
}
