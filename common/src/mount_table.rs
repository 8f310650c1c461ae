//! Parses `/proc/PID/mountinfo` (proc_pid_mountinfo(5)).

use procfs_core::process::MountInfo;

/// Returns the mounts. Skips lines that describe none.
pub fn parse(table: &str) -> impl Iterator<Item = MountInfo> {
    table
        .lines()
        .flat_map(MountInfo::from_line)
        .map(|mount| MountInfo {
            root: unescape(&mount.root),
            mount_point: unescape(&mount.mount_point.to_string_lossy()).into(),
            ..mount
        })
}

/// procfs-core keeps the kernel's escapes.
fn unescape(path: &str) -> String {
    let escapes = [(r"\040", " "), (r"\011", "\t"), (r"\012", "\n"), (r"\134", "\\")];
    escapes
        .iter()
        .fold(path.into(), |path, (from, to)| path.replace(from, to))
}
