//! Keeps a database in a bind mount from starting empty while its disk is not mounted. Skep has no record of such a
//! directory's files, so it relies on `/etc/fstab`.

use std::ffi::{CStr, OsStr};
use std::io;
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::libc;
use skep_common::{FileContext, FileError, if_found};

/// Returns the mount point above `directory` that `/etc/fstab` lists, if nothing is mounted there. Blocks.
pub fn above(directory: &Path) -> Result<Option<PathBuf>, FileError> {
    find(directory, c"/etc/fstab", c"/proc/self/mounts")
}

fn find(directory: &Path, fstab: &CStr, mounts: &CStr) -> Result<Option<PathBuf>, FileError> {
    let read = |table| if_found(mount_points(table)).on_file("read", path(table));
    let mut listed = read(fstab)?.unwrap_or_default();
    listed.retain(|point| directory.starts_with(point) && point.parent().is_some());
    if listed.is_empty() {
        return Ok(None);
    }
    let mounted = read(mounts)?.unwrap_or_default();
    // Another disk may be mounted further down, and hold the directory.
    let covers = |point: &PathBuf, other: &PathBuf| directory.starts_with(other) && other.starts_with(point);
    Ok(listed
        .into_iter()
        .find(|point| !mounted.iter().any(|other| covers(point, other))))
}

/// Reads a table in the format of fstab(5).
fn mount_points(table: &CStr) -> io::Result<Vec<PathBuf>> {
    // SAFETY: both arguments are C strings.
    let file = unsafe { libc::setmntent(table.as_ptr(), c"re".as_ptr()) };
    if file.is_null() {
        return Err(io::Error::last_os_error());
    }
    let mut entry = MaybeUninit::uninit();
    let mut buffer = vec![0; 16 << 10];
    let mut points = Vec::new();
    // SAFETY: the file is open until the end, and an entry's strings are in `buffer` until the next call.
    unsafe {
        let size = buffer.len() as libc::c_int;
        while let Some(entry) =
            libc::getmntent_r(file, entry.as_mut_ptr(), buffer.as_mut_ptr(), size).as_ref()
        {
            points.push(path(CStr::from_ptr(entry.mnt_dir)).to_path_buf());
        }
        libc::endmntent(file);
    }
    Ok(points)
}

fn path(text: &CStr) -> &Path {
    Path::new(OsStr::from_bytes(text.to_bytes()))
}

#[cfg(test)]
mod tests {
    use std::ffi::CString;

    use super::*;

    const FSTAB: &str = "# /dev/sdz /srv ext4 defaults 0 0\n\
        UUID=1 / ext4 defaults 0 1\n\
        UUID=2 none swap sw 0 0\n\
        UUID=3 /mnt/my\\040disk/ xfs nofail 0 2\n\
        UUID=4 /mnt/data ext4 defaults 0 2\n\
        nas:/db /mnt/nas nfs x-systemd.automount 0 0\n\
        UUID=5 /mnt/old ext4 noauto 0 0";
    const MOUNTS: &str = "/dev/sda / ext4 rw 0 0\n/dev/sdb /mnt/data ext4 rw 0 0\n\
        systemd-1 /mnt/nas autofs rw 0 0\ntank/db /mnt/old/db zfs rw 0 0\n";

    #[test]
    fn only_a_listed_disk_that_is_not_mounted_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| CString::new(dir.path().join(name).as_os_str().as_bytes()).unwrap();
        std::fs::write(dir.path().join("fstab"), FSTAB).unwrap();
        std::fs::write(dir.path().join("mounts"), MOUNTS).unwrap();
        let missing =
            |fstab, directory: &str| find(directory.as_ref(), &file(fstab), &file("mounts")).unwrap();
        assert_eq!(missing("fstab", "/mnt/my disk"), Some("/mnt/my disk".into()));
        assert_eq!(missing("fstab", "/mnt/old/redis"), Some("/mnt/old".into()));
        for directory in [
            "/srv/db",
            "/mnt/data/db",
            "/mnt/nas/db",
            "/mnt/old/db/17",
            "/mnt/older",
        ] {
            assert_eq!(missing("fstab", directory), None, "{directory}");
        }
        assert_eq!(missing("no-fstab", "/mnt/old/redis"), None);
    }
}
