//! Gives the user the files that root has made in the target directory.

use std::ffi::CStr;
use std::os::fd::OwnedFd;
use std::path::Path;

use anyhow::{Context, Result};
use rustix::fs::{self, AtFlags, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Uid};
use rustix::io::Errno;

/// Does nothing unless `directory` exists and belongs to `uid`. Changes nothing outside of it: it follows no
/// symbolic link, enters no mount, and skips devices and files with several hard links.
pub fn restore(directory: &Path, uid: u32) -> Result<()> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let result = fs::open(directory, flags, Mode::empty()).and_then(|top| match fs::fstat(&top)? {
        owner if owner.st_uid == uid => restore_entries(&top, &owner),
        _ => Ok(()),
    });
    match result {
        Err(Errno::NOENT) => Ok(()),
        result => result.with_context(|| format!("give the files in {} to their user", directory.display())),
    }
}

fn restore_entries(directory: &OwnedFd, owner: &Stat) -> Result<(), Errno> {
    for entry in Dir::new(fs::openat(directory, c".", OFlags::CLOEXEC, Mode::empty())?)? {
        match restore_entry(directory, entry?.file_name(), owner) {
            // The entry was removed meanwhile, or is a mount point.
            Err(Errno::NOENT | Errno::XDEV) => {}
            result => result?,
        }
    }
    Ok(())
}

fn restore_entry(directory: &OwnedFd, name: &CStr, owner: &Stat) -> Result<(), Errno> {
    if name == c"." || name == c".." {
        return Ok(());
    }
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = fs::openat2(directory, name, flags, Mode::empty(), ResolveFlags::NO_XDEV)?;
    let stat = fs::fstat(&file)?;
    match FileType::from_raw_mode(stat.st_mode) {
        FileType::Directory => restore_entries(&file, owner)?,
        FileType::BlockDevice | FileType::CharacterDevice => return Ok(()),
        _ if stat.st_nlink > 1 => return Ok(()),
        _ => {}
    }
    if stat.st_uid != owner.st_uid {
        let (uid, gid) = (Uid::from_raw(owner.st_uid), Gid::from_raw(owner.st_gid));
        fs::chownat(&file, c"", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn only_files_inside_the_users_directory_change_their_owner() {
        let dir = tempfile::tempdir().unwrap();
        let sh = |script| {
            let status = Command::new("sh")
                .args(["-ec", script])
                .current_dir(&dir)
                .status();
            assert!(status.unwrap().success());
        };
        let owner = |path| dir.path().join(path).symlink_metadata().unwrap().uid();
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        sh(
            "mount --make-rprivate /; mkdir -p target/logs target/mount out; touch target/logs/a out/a out/b
            ln -s ../out target/link; ln out/b target/b; mount --bind out target/mount; chown 1234 target",
        );

        restore(&dir.path().join("target"), 4321).unwrap();
        assert_eq!(owner("target/logs"), 0);
        restore(&dir.path().join("target"), 1234).unwrap();
        sh("umount target/mount");
        assert_eq!(
            ["target/logs", "target/logs/a", "target/link"].map(owner),
            [1234; 3]
        );
        assert_eq!(["out", "out/a", "out/b"].map(owner), [0; 3]);
    }
}
