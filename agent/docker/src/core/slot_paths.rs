//! The paths at which a slot's nested volumes are stored and mounted. See `engine/nested_volumes.rs`.

use std::path::{Path, PathBuf};

/// The directory with one entry for each slot.
pub const SLOTS_DIR: &str = ".skep-slots";
/// Makes the directory for mounts of volumes from the run directory. They must not be inside it, because a purge of the
/// package deletes that with all its contents.
pub const MOUNTS_SUFFIX: &str = "-mounts";

/// Returns where the agent mounts the slot's directory for an Engine without subpaths, below the task's `dir`. Such an
/// Engine would follow a symbolic link that a container has put into the volume. `index` is the position of the nested
/// volume among those of its container.
pub fn mount_point(dir: &Path, index: usize, slot: &str) -> PathBuf {
    dir.join(index.to_string()).join(SLOTS_DIR).join(slot)
}

/// Whether a file only keeps its directory in git, as `.gitkeep` does. An image's `VOLUME` with no other files counts
/// as empty.
pub fn is_placeholder(path: &Path, is_file: bool, size: u64) -> bool {
    let name = path.file_name().unwrap_or_default();
    name == ".gitignore" && is_file || name.as_encoded_bytes().starts_with(b".") && is_file && size == 0
}
