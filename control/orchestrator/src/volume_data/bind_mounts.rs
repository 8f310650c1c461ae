//! Reads and validates the label `skep.volume.bind-mounts`. The label names bind-mounted directories that
//! hold a service's data. Such a directory counts as a local volume: the task stays on the directory's node,
//! and `skep volume move` can move the directory. Also defines which directories belong to the system.

use skep_model::*;

/// The label that lists a service's data directories. Its value is a list of absolute paths, separated by
/// commas.
pub const LABEL: &str = "skep.volume.bind-mounts";

/// The top-level directories of the operating system (Filesystem Hierarchy Standard 3.0, and package
/// managers).
const SYSTEM_DIRS: [&str; 19] = [
    "bin", "boot", "dev", "efi", "etc", "lib", "lib32", "lib64", "libx32", "nix", "ostree", "proc", "root",
    "run", "sbin", "snap", "sys", "usr", "var",
];
/// Directories of system programs outside of [`SYSTEM_DIRS`].
const PROGRAM_DIRS: [&str; 3] = ["/opt/bin", "/opt/cni", "/opt/containerd"];
/// The directories inside [`SYSTEM_DIRS`] that hold only user data.
const USER_DATA_DIRS: [&str; 2] = ["/var/data", "/var/www"];

/// The directories that the label names, without a trailing slash.
pub fn from_labels(labels: &Labels) -> impl Iterator<Item = &str> {
    let list = labels.get(LABEL).into_iter().flat_map(|list| list.split(','));
    list.map(str::trim)
        .filter(|path| !path.is_empty())
        .map(|path| path.trim_end_matches('/'))
}

/// Whether a volume name refers to a directory. The names of Docker volumes contain no slash.
pub fn is_dir(volume: &str) -> bool {
    volume.starts_with('/')
}

/// Whether `path` is `dir` or lies inside it.
pub fn is_within(path: &str, dir: &str) -> bool {
    let rest = path.strip_prefix(dir);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The sources of the task's bind mounts.
pub fn bind_sources(task: &TaskSpec) -> impl Iterator<Item = &str> {
    let mounts = task.container.mounts.iter();
    let binds = mounts.filter(|mount| mount.kind() == MountKind::Bind);
    binds.map(|mount| mount.source.as_str())
}

/// Checks that a move may replace this directory. Each node checks again, and also looks for symbolic links.
///
/// # Errors
/// The path is not allowed. The message tells the user why.
pub fn check_path(path: &str) -> Result<(), InvalidValue> {
    let components: Vec<&str> = path.split('/').skip(1).collect();
    if !is_dir(path) || path.contains("{{") || components.iter().any(|component| component.is_empty()) {
        return Err(invalid!("{path:?} is not a plain absolute path below /"));
    }
    // This also refuses `..`, and directories such as `.ssh`.
    if components.iter().any(|component| component.starts_with('.')) {
        return Err(invalid!("{path} has a part that begins with a dot"));
    }
    let is_in = |dirs: &[&str]| dirs.iter().any(|dir| is_within(path, dir));
    if SYSTEM_DIRS.contains(&components[0]) && !is_in(&USER_DATA_DIRS) || is_in(&PROGRAM_DIRS) {
        return Err(invalid!(
            "{path} belongs to the system: keep the data below /srv, or in a named volume"
        ));
    }
    let is_too_high = components.len() < 2 || components[0] == "home" && components.len() < 3;
    match is_too_high {
        true => Err(invalid!(
            "{path} is a top-level directory or a home: name a directory inside it"
        )),
        false => Ok(()),
    }
}

/// Checks the label. The error is a message for the user.
pub fn check_label(spec: &ServiceSpec) -> Result<(), InvalidValue> {
    for dir in from_labels(&spec.labels) {
        check_path(dir).map_err(|reason| invalid!("label {LABEL}: {reason}"))?;
        if !bind_sources(&spec.task).any(|source| is_within(source, dir)) {
            return Err(invalid!("label {LABEL}: the service has no bind mount of {dir}"));
        }
        if let Some(outer) = from_labels(&spec.labels).find(|outer| *outer != dir && is_within(dir, outer)) {
            return Err(invalid!(
                "label {LABEL}: {dir} is inside {outer}; name only {outer}"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_system_directories() {
        for path in [
            "/srv/db",
            "/opt/shop/data",
            "/var/www/shop",
            "/data/etc",
            "/etcd/db",
        ] {
            assert_eq!(check_path(path), Ok(()), "{path}");
        }
        let refused = "/ /srv /etc /etc/ssh /usr/local/x /var/lib/docker /var/lib/skep /var/wwwx/a /root/db \
            /srv/.ssh /srv/../etc /srv//db srv/db /opt/containerd/bin /srv/{{.Task.Slot}}";
        for path in refused.split(' ').chain([""]) {
            assert!(check_path(path).is_err(), "{path}");
        }
        let home = ["/home", "ann"].join("/");
        assert!(check_path(&home).is_err() && check_path(&format!("{home}/db")).is_ok());
    }

    #[test]
    fn the_label_names_only_what_the_service_mounts() {
        let check = |label: &str| {
            let mut spec = ServiceSpec::default();
            spec.labels.insert(LABEL.into(), label.into());
            spec.task.container.mounts.push(Mount {
                kind: MountKind::Bind.into(),
                source: "/srv/shop/db".into(),
                ..Mount::default()
            });
            check_label(&spec)
        };
        assert_eq!((check("/srv/shop/db/"), check("/srv/shop")), (Ok(()), Ok(())));
        assert!(
            check("/srv/sho")
                .unwrap_err()
                .0
                .contains("no bind mount of /srv/sho")
        );
        assert!(
            check("/srv/shop, /srv/shop/db")
                .unwrap_err()
                .0
                .contains("is inside")
        );
        assert!(check("/").is_err());
    }
}
