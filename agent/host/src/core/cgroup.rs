//! Finds the cgroup directories of a process, for cgroup v1 and v2.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use skep_common::mount_table;

/// The mount point and root cgroup of each cgroup hierarchy, by v1 controller. The key `""` is cgroup v2.
pub type CgroupMounts = BTreeMap<String, (PathBuf, PathBuf)>;

/// Parses `/proc/self/mountinfo` (proc_pid_mountinfo(5)).
pub fn parse_mounts(text: &str) -> CgroupMounts {
    let mut mounts = CgroupMounts::new();
    for mount in mount_table::parse(text) {
        let controllers = match mount.fs_type.as_str() {
            "cgroup2" => vec![String::new()],
            "cgroup" => mount.super_options.into_keys().collect(),
            _ => continue,
        };
        let place = (mount.mount_point, PathBuf::from(mount.root));
        mounts.extend(controllers.into_iter().map(|name| (name, place.clone())));
    }
    mounts
}

/// Finds a process's cgroup directory in `/proc/PID/cgroup` (cgroups(7)). `controller` is a v1 controller, or
/// `""` for v2. Returns `None` if the process is in the root cgroup.
pub fn cgroup_dir(mounts: &CgroupMounts, groups: &str, controller: &str) -> Option<PathBuf> {
    let group = groups.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let is_match = controllers.split(',').any(|name| name == controller);
        is_match.then_some(group)
    })?;
    let (mount_point, root) = mounts.get(controller)?;
    let inside = Path::new(group).strip_prefix(root).ok()?;
    (inside != Path::new("")).then(|| mount_point.join(inside))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_cgroup_v1_and_v2_directories() {
        let both = "33 32 0:30 / /sys/fs/cgroup/my\\040cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                    40 32 0:40 /node /sys/fs/cgroup/unified rw,relatime shared:9 - cgroup2 cgroup2 rw\n";
        let mounts = parse_mounts(both);
        let groups = "1:cpu,cpuacct:/docker/abc\n0::/node/docker/abc\n";
        let found = |controller| cgroup_dir(&mounts, groups, controller);
        assert_eq!(found("cpuacct"), Some("/sys/fs/cgroup/my cpu/docker/abc".into()));
        assert_eq!(found(""), Some("/sys/fs/cgroup/unified/docker/abc".into()));
        assert_eq!(found("memory"), None);
        assert_eq!(
            cgroup_dir(&mounts, "1:cpu:/\n", "cpu"),
            None,
            "the root is everybody's"
        );
    }
}
