//! On ext4 and XFS, a pass reads only the parts of a large file that the kernel has reported. No way to write
//! to a file may get past that.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;

use crate::disk::{Disk, EXT4, EXT4_WITH_SECONDS, XFS, sh};
use crate::random::check;
use crate::session::Session;

const MIB: u64 = 1 << 20;

/// A session after which the target has the file `table`. Most of that file is a hole, which keeps the test
/// short.
///
/// The trace does not distinguish disks, and tests run in parallel. So each test skips another number of
/// inodes first. The skipped inodes stay in use. Otherwise the files of the tracer's self-test would get
/// them, and the writes of other tests would fail that self-test.
async fn start(disk: &Disk, skipped: u32) -> (Session, File) {
    sh(
        &disk.source,
        &format!(
            "rm -rf ./* ../target/* ../skipped; touch $(seq {skipped}) table; mkdir ../skipped; mv [0-9]* ../skipped
             head -c 6M /dev/urandom >table; truncate -s 24M table"
        ),
    );
    // On the source's file system, the receiver would write dirty pages back, too.
    sh(
        &disk.source,
        "mountpoint -q ../target || mount -t tmpfs tmpfs ../target",
    );
    let mut session = Session::start(disk).await;
    session.pass().await;
    (
        session,
        File::options()
            .write(true)
            .open(disk.source.join("table"))
            .unwrap(),
    )
}

#[tokio::test]
async fn on_ext4_a_pass_reads_only_the_neighbourhood_of_a_write() {
    read_the_neighbourhood(EXT4).await;
}

#[tokio::test]
async fn on_xfs_a_pass_reads_only_the_neighbourhood_of_a_write() {
    read_the_neighbourhood(XFS).await;
}

async fn read_the_neighbourhood(mkfs: &str) {
    // The writes of other tests could overflow the tracer's buffer. The pass would then read the entire file.
    let disk = Disk::exclusive(mkfs);
    let (mut session, table) = start(&disk, 900).await;
    // This page is in a hole, so it is not part of a large folio.
    table.write_all_at(b"new", 9 * MIB + 4096).unwrap();
    assert_eq!(session.pass().await.read, 16 << 10);
    table.write_all_at(b"newer", 3 * MIB).unwrap();
    let read = session.finish().await.read;
    assert!((1..=3 * MIB).contains(&read), "{read}");
    disk.assert_copied();
}

#[tokio::test]
async fn writes_during_passes_are_not_missed() {
    let disk = Disk::new(EXT4);
    let (mut session, table) = start(&disk, 700).await;
    // Each span is written to for a while and then never again, so no later write hides a miss.
    let writer = std::thread::spawn(move || {
        for count in 0..2400u64 {
            table
                .write_all_at(&count.to_le_bytes(), count / 200 * 2 * MIB + count % 7 * 4096)
                .unwrap();
            std::thread::sleep(Duration::from_micros(200));
        }
    });
    while !writer.is_finished() {
        session.pass().await;
    }
    writer.join().unwrap();
    session.finish().await;
    disk.assert_copied();
}

/// Writes as InnoDB does: 16 direct writes at a time, through the kernel's asynchronous I/O. No span is
/// written to twice.
const INNODB: &str = "import ctypes, mmap, os, struct, time
call, context, file = ctypes.CDLL(None).syscall, ctypes.c_void_p(), os.open('table', os.O_RDWR | os.O_DIRECT)
io_setup, io_submit, io_getevents = (206, 209, 208) if os.uname().machine == 'x86_64' else (0, 2, 4)
page, events = mmap.mmap(-1, 16384), ctypes.create_string_buffer(32 * 16)
page[:], address = os.urandom(16384), ctypes.addressof(ctypes.c_char.from_buffer(page))
assert call(io_setup, 16, ctypes.byref(context)) == 0
for span in range(24):
    blocks = [ctypes.create_string_buffer(struct.pack('QIIHhIQQq16x', 0, 0, 0, 1, 0, file, address, 16384, (span << 20) + (n << 16)))
              for n in range(16)]
    assert call(io_submit, context, 16, (ctypes.c_void_p * 16)(*map(ctypes.addressof, blocks))) == 16
    assert call(io_getevents, context, 16, 16, events, None) == 16 and struct.unpack_from('16xq', events) == (16384,)
    time.sleep(0.03)";

#[tokio::test]
async fn direct_writes_are_found_without_full_read() {
    let disk = Disk::exclusive(EXT4);
    let (mut session, _) = start(&disk, 1100).await;
    sh(
        &disk.source,
        "dd if=/dev/urandom of=table bs=16k count=1 seek=200 oflag=direct conv=notrunc status=none",
    );
    let read = session.pass().await.read;
    // Linux 6.1 does not report the end of a direct write, so a pass reads the entire file during the first
    // minute.
    let has_end_events = std::fs::read_to_string("/proc/kallsyms")
        .unwrap()
        .contains("trace_event_raw_event_iomap_dio_complete");
    assert_eq!(read, if has_end_events { 16 << 10 } else { 24 * MIB });
    let mut writer = Command::new("/usr/bin/python3");
    let mut writer = writer
        .args(["-c", INNODB])
        .current_dir(&disk.source)
        .spawn()
        .unwrap();
    while writer.try_wait().unwrap().is_none() {
        session.pass().await;
    }
    assert!(writer.wait().unwrap().success());
    session.finish().await;
    disk.assert_copied();
}

/// A long write goes on after it has set the time stamp. Here the stamps have whole seconds, and files settle
/// much sooner than that.
#[tokio::test]
async fn a_reported_write_counts_although_the_time_stamp_is_unchanged() {
    let disk = Disk::new(EXT4_WITH_SECONDS);
    let (mut session, table) = start(&disk, 300).await;
    for count in 0..5u8 {
        table.write_all_at(&[count], MIB).unwrap();
        session.settle().await;
        table.write_all_at(&[count + 1], 5 * MIB).unwrap();
    }
    session.finish().await;
    sh(&disk.source, "cmp table ../target/table");
}

/// Reads lines `WAY OFFSET`, changes the file in that way, and replies with an empty line. Its mapping lives
/// through all passes.
const WRITER: &str = "import ctypes, mmap, os, sys
file, direct = os.open('table', os.O_RDWR), os.open('table', os.O_RDWR | os.O_DIRECT)
mapped, page, long = mmap.mmap(file, 8 << 20), mmap.mmap(-1, 4096), mmap.mmap(-1, 5 << 20)
fallocate = lambda mode, at: ctypes.CDLL(None).fallocate(file, mode, ctypes.c_long(at), ctypes.c_long(8192))
for line in sys.stdin:
    way, at = line.split()[0], int(line.split()[1])
    page[:], size = os.urandom(4096), os.fstat(file).st_size
    long[-4096:] = page[:]
    if way == 'write': os.pwrite(file, page, at - 100)
    if way == 'much': os.pwrite(file, os.urandom(5 << 20), at)
    if way == 'mmap': mapped[at:at + 9] = page[:9]
    if way == 'direct': os.pwrite(direct, page, at)
    if way == 'head': os.pwrite(direct, long, 0)
    if way == 'splice': os.copy_file_range(file, file, 4096, 0, at)
    if way == 'grow': os.ftruncate(file, size + at + 1)
    if way == 'append': os.pwrite(file, page[:77], size)
    if way == 'cut': os.ftruncate(file, at), os.ftruncate(file, size)
    if way == 'sync': os.fsync(file)
    if way == 'evict': os.fsync(file), os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
    if way in ('punch', 'zero', 'collapse', 'insert'): assert fallocate(dict(punch=3, zero=16, collapse=8, insert=32)[way], at) == 0
    print(flush=True)";

#[test]
fn on_ext4_every_way_to_write_is_found() {
    find_every_way_to_write(EXT4);
}

/// Here, `splice` makes a reflink.
#[test]
fn on_xfs_every_way_to_write_is_found() {
    find_every_way_to_write(XFS);
}

/// A bypass makes all later passes read the entire file, so only the last step of a case may be one.
fn find_every_way_to_write(mkfs: &str) {
    let disk = Disk::new(mkfs);
    let tracked = [
        "write", "much", "mmap", "mmap", "direct", "grow", "append", "sync", "evict", "pass", "pass",
    ];
    // XFS reports each change of the size by `ftruncate` as a bypass, which would hide what the last step
    // does.
    let tracked = Vec::from_iter(tracked.into_iter().filter(|way| mkfs != XFS || *way != "grow"));
    let page_offset = || (1..1500u64).prop_map(|page| page * 4096);
    let steps = vec((prop::sample::select(tracked), page_offset()), 1..12);
    for last in [
        "mmap", "direct", "head", "splice", "cut", "punch", "zero", "collapse", "insert",
    ] {
        check(1, &(&steps, page_offset()), async |(steps, at)| {
            let (mut session, _) = start(&disk, 500).await;
            let mut writer = Command::new("/usr/bin/python3");
            writer
                .args(["-c", WRITER])
                .current_dir(&disk.source)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped());
            let mut writer = writer.spawn().unwrap();
            let mut input = writer.stdin.take().unwrap();
            let mut output = BufReader::new(writer.stdout.take().unwrap());
            for (way, at) in steps.into_iter().chain([("mmap", at), ("pass", 0), (last, at)]) {
                writeln!(input, "{way} {at}").unwrap();
                assert_eq!(output.read_line(&mut String::new()).unwrap(), 1, "{way}");
                if way == "pass" {
                    // Spans that were reported just now are read again anyway, which would hide a missed
                    // write.
                    tokio::time::sleep(Duration::from_millis(250)).await;
                    session.pass().await;
                }
            }
            drop(input);
            assert!(writer.wait().unwrap().success());
            session.finish().await;
            sh(&disk.source, "cmp table ../target/table");
        });
    }
}
