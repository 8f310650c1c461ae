//! Detects paths through which someone could redirect a move to other files of the host. Every function here
//! blocks.
//!
//! A move renames and removes files next to the moved host directory by their paths, as root. Anyone who can
//! write to a parent of that directory could replace a path component with a symbolic link. The source could
//! also send a symbolic link where a task mounts a part of the directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use skep_common::{FileContext, FileError, if_found};

/// The nearest parent of the directory that a user other than root may change.
pub fn find_writable_parent(dir: &Path) -> Result<Option<&Path>, FileError> {
    for parent in dir.ancestors().skip(1) {
        let found = if_found(fs::symlink_metadata(parent)).on_file("inspect", parent)?;
        // ACLs need no separate check: one that lets somebody write also sets the group's write bit.
        if found.is_some_and(|found| found.uid() != 0 || found.mode() & 0o022 != 0) {
            return Ok(Some(parent));
        }
    }
    Ok(None)
}

/// Whether a component of the relative `path` below `base` is a symbolic link. A component with a template,
/// such as `{{.Task.Slot}}`, may expand to any name, so all entries of its directory are checked.
pub fn has_symlink_component(base: &Path, path: &str) -> Result<bool, FileError> {
    if path.is_empty() {
        return Ok(false);
    }
    let (name, rest) = path.split_once('/').unwrap_or((path, ""));
    let mut candidates = Vec::new();
    if name.contains("{{") {
        for entry in fs::read_dir(base).on_file("list", base)? {
            candidates.push(entry.on_file("list", base)?.path());
        }
    } else {
        candidates.push(base.join(name));
    }
    for candidate in &candidates {
        let found = if_found(fs::symlink_metadata(candidate)).on_file("inspect", candidate)?;
        let Some(found) = found else { continue };
        if found.is_symlink() || found.is_dir() && has_symlink_component(candidate, rest)? {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn detects_writable_parent() {
        let root = tempfile::tempdir().unwrap();
        fs::set_permissions(root.path(), fs::Permissions::from_mode(0o775)).unwrap();
        assert_eq!(
            find_writable_parent(&root.path().join("new/db")).unwrap(),
            Some(root.path())
        );
        assert_eq!(find_writable_parent(Path::new("/usr/missing/db")).unwrap(), None);
    }

    #[test]
    fn detects_symlink_in_mount_path() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("slots/1")).unwrap();
        fs::write(root.path().join("file"), "").unwrap();
        symlink("/", root.path().join("slots/1/db")).unwrap();
        let leads = |path| has_symlink_component(root.path(), path).unwrap();
        for path in ["slots/1/db", "slots//1/db/etc", "slots/{{.Task.Slot}}/db"] {
            assert!(leads(path), "{path}");
        }
        for path in ["", "file", "missing/db", "slots/1", "slots/{{.Task.Slot}}"] {
            assert!(!leads(path), "{path}");
        }
    }
}
