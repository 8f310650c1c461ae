//! Mounts the bpf file system in which maps and links are pinned, and lists and removes these pins.

use std::fs;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sys::statfs::{BPF_FS_MAGIC, statfs};
use skep_common::{FileContext, FileError, default_if_not_found};

/// Creates `directory`, and mounts a bpffs on it unless it is already inside one.
pub fn prepare(directory: &Path) -> Result<(), FileError> {
    fs::create_dir_all(directory).on_file("create pin directory", directory)?;
    let kind = statfs(directory)
        .on_file("inspect the file system of", directory)?
        .filesystem_type();
    if kind != BPF_FS_MAGIC {
        mount(
            Some("bpf"),
            directory,
            Some("bpf"),
            MsFlags::empty(),
            Some("mode=0700"),
        )
        .on_file("mount a bpf file system on", directory)?;
    }
    Ok(())
}

/// Lists the names of the pins in a directory. A missing directory gives an empty list.
pub fn list(directory: &Path) -> Result<Vec<String>, FileError> {
    let names = fs::read_dir(directory).and_then(|entries| {
        let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        entries.map(|entry| entry.map(name)).collect()
    });
    default_if_not_found(names).on_file("list pin directory", directory)
}

/// Lists the pin directories, one for each version of the map layout. Each is named `v` plus the version
/// number.
pub fn layouts(directory: &Path) -> Result<Vec<PathBuf>, FileError> {
    let names = list(directory)?.into_iter();
    Ok(names
        .map(|name| directory.join(name))
        .filter(|path| version(path).is_some())
        .collect())
}

/// Lists the pin directories beside `directory`, which belong to other versions of the map layout.
pub fn siblings(directory: &Path) -> Result<Vec<PathBuf>, FileError> {
    let Some(parent) = directory.parent() else {
        return Ok(Vec::new());
    };
    let all = layouts(parent)?.into_iter();
    Ok(all.filter(|path| path != directory).collect())
}

/// Parses the layout version from the name of a pin directory.
pub fn version(directory: &Path) -> Option<u32> {
    let name = directory.file_name()?.to_str()?;
    name.strip_prefix('v')?.parse().ok()
}

/// Removes a pin. A missing pin is not an error.
pub fn remove(path: &Path) -> Result<(), FileError> {
    default_if_not_found(fs::remove_file(path)).on_file("remove pin", path)
}

/// Removes an empty directory. A missing directory is not an error.
pub fn remove_directory(path: &Path) -> Result<(), FileError> {
    default_if_not_found(fs::remove_dir(path)).on_file("remove pin", path)
}

/// Removes a directory with all its pins and filter records. Continues after errors and returns them.
pub fn clear(directory: &Path) -> Vec<FileError> {
    let names = match list(directory) {
        Ok(names) => names,
        Err(error) => return vec![error],
    };
    let remove_any = |path: PathBuf| {
        if path.is_dir() {
            remove_directory(&path)
        } else {
            remove(&path)
        }
    };
    let mut errors: Vec<FileError> = names
        .iter()
        .filter_map(|name| remove_any(directory.join(name)).err())
        .collect();
    errors.extend(remove_directory(directory).err());
    errors
}
