//! Tells whether a directory is on a file system that only this host can write to.

use std::io;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::statfs::statfs;

/// The magic numbers of local file systems (statfs(2)). Any other type may be shared, as NFS, CIFS, Ceph, GFS2,
/// OCFS2, 9p and FUSE are. Gluster and virtiofs have the number of FUSE.
const LOCAL_TYPES: [u32; 14] = [
    0xef53,      // ext2, ext3 and ext4
    0x5846_5342, // XFS
    0x9123_683e, // Btrfs
    0x2fc1_2fc1, // ZFS
    0xca45_1a4e, // bcachefs
    0xf2f5_2010, // F2FS
    0x3153_464a, // JFS
    0x5265_4973, // ReiserFS
    0x3434,      // NILFS
    0x7366_746e, // NTFS3
    0x2011_bab0, // exFAT
    0x2405_1905, // UBIFS
    0x794c_7630, // OverlayFS
    0x0102_1994, // tmpfs
];

/// Whether the directory is on a local file system. If the server has not created the directory yet, its
/// nearest parent decides. Blocks, also while an NFS server does not respond.
pub fn is_local(directory: &Path) -> io::Result<bool> {
    for path in directory.ancestors() {
        match statfs(path) {
            // The width and the sign of the field depend on the platform.
            Ok(found) => return Ok(LOCAL_TYPES.contains(&(found.filesystem_type().0 as u32))),
            Err(Errno::ENOENT | Errno::ENOTDIR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Err(Errno::ENOENT.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_types_are_local() {
        assert!(is_local(Path::new("/dev/shm/no/such/directory")).unwrap());
        assert!(!is_local(Path::new("/proc/no/such/directory")).unwrap());
    }
}
