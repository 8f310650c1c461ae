//! Replaces the C library's functions that sync files. The files are real and in memory. An fsync takes
//! simulated time, and a power cut loses what was not synced. Names count as durable at once: the search
//! `disks` covers their loss (`tests/sim/src/disk.rs`).

use std::ffi::{c_int, c_void};
use std::fs::{self, File};
use std::os::fd::BorrowedFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use skep_sim::SeededRng;
use skep_sim::scheduler::Wait;

use super::{HostId, Inode, block, current_process, real, with};

/// Loses writes to the files in `dir` that were not synced: all of them, or a random choice.
pub fn cut_power(host: HostId, dir: &Path, rng: &mut SeededRng) {
    let loses_all = rng.one_in(2);
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            cut_power(host, &path, rng);
            continue;
        }
        let file = File::options().write(true).open(&path).unwrap();
        let inode = file.metadata().unwrap().ino();
        let (is_synced, overwritten) = with(|kernel| {
            let disk = &mut kernel.machine(host).disk;
            (disk.synced.contains(&inode), disk.overwritten.remove(&inode))
        });
        for (offset, bytes) in overwritten.iter().flatten().rev() {
            if loses_all || rng.one_in(2) {
                file.write_all_at(bytes, *offset).unwrap();
            }
        }
        if !is_synced {
            file.set_len(0).unwrap();
        }
    }
}

/// Copies a directory of a host. The copy is durable, and no dead process has locked its files.
pub fn copy(host: HostId, from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(host, &entry.path(), &target);
            continue;
        }
        fs::copy(entry.path(), &target).unwrap();
        let inode = fs::metadata(&target).unwrap().ino();
        with(|kernel| kernel.machine(host).disk.synced.insert(inode));
    }
}

fn inode_of(file: c_int) -> Inode {
    // SAFETY: the caller of the replaced function keeps the file open.
    let file = unsafe { BorrowedFd::borrow_raw(file) };
    nix::sys::stat::fstat(file).unwrap().st_ino
}

/// redb changes its file with this function. All other files are written once and then renamed.
#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(file: c_int, bytes: *const c_void, length: usize, offset: i64) -> isize {
    if let Some((_, host)) = current_process() {
        let inode = inode_of(file);
        let mut former = vec![0_u8; length];
        // SAFETY: the buffer has that length. Bytes beyond the end of the file stay zero.
        unsafe { libc::pread64(file, former.as_mut_ptr().cast(), length, offset) };
        with(|kernel| {
            let writes = kernel.machine(host).disk.overwritten.entry(inode);
            writes.or_default().push((offset as u64, former));
        });
    }
    // SAFETY: the caller's arguments.
    unsafe {
        real(
            libc::SYS_pwrite64,
            &[file as usize, bytes as usize, length, offset as usize],
        ) as isize
    }
}

#[unsafe(no_mangle)]
extern "C" fn fsync(file: c_int) -> c_int {
    let Some((_, host)) = current_process() else {
        // SAFETY: the call takes no pointers.
        return unsafe { real(libc::SYS_fsync, &[file as usize]) as c_int };
    };
    let took = with(|kernel| {
        let share = kernel.entropy.below(100) as u32;
        Duration::from_micros(500) + kernel.machine(host).disk.delay * share / 100
    });
    block(Wait::Time, Some(took));
    let inode = inode_of(file);
    with(|kernel| {
        let disk = &mut kernel.machine(host).disk;
        disk.synced.insert(inode);
        disk.overwritten.remove(&inode);
    });
    0
}

/// Only redb calls this function.
#[unsafe(no_mangle)]
extern "C" fn fdatasync(file: c_int) -> c_int {
    fsync(file)
}
