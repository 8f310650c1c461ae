//! Finds an image's `VOLUME` paths below a named volume (*nested volumes*), and mounts a directory of the named
//! volume there. The crate `skep-volume` decides which of them are kept.
//!
//! If `db` is mounted on `/var/lib/postgresql`, the slot `shop_db.1` keeps `/var/lib/postgresql/data` in
//! `data/.skep-slots/shop_db.1` of that volume. The nested mount covers `data`, so the task sees neither older
//! files there nor the data of other slots.

use std::collections::HashMap;
use std::path::{Component, Path, PathBuf};

use bollard::models::{
    ContainerInspectResponse, HostConfig, Mount, MountPoint, MountType, MountVolumeOptions,
};
use skep_model::volume_inventory::is_anonymous;

use super::create::label;
use crate::core::slot_paths::{MOUNTS_SUFFIX, SLOTS_DIR};

/// The minor API version that added `VolumeOptions.Subpath`.
pub const SUBPATH_SINCE: usize = 45;

/// A `VOLUME` of an image below a named, writable volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NestedVolume {
    /// The path in the container.
    pub target: PathBuf,
    /// The name of the volume above it.
    pub volume: String,
    /// The parent of the slots' directories, relative to that volume.
    pub slots_dir: PathBuf,
}

/// A nested volume of an existing container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NestedMount {
    pub nested: NestedVolume,
    /// The named volume's directory on the host.
    pub root: PathBuf,
    /// The position in the result of [`find`].
    pub index: usize,
    /// The slot whose directory the container mounts, or would mount if the volume were kept.
    pub slot: String,
    /// The directory of the anonymous volume, if the container was created with one. Adoption renames it.
    pub anonymous: Option<PathBuf>,
}

impl NestedMount {
    /// Whether the container's data is in the named volume. Blocks.
    pub fn is_kept(&self) -> bool {
        let is_adopted = |dir: &PathBuf| dir.try_exists().is_ok_and(|exists| !exists);
        self.anonymous.as_ref().is_none_or(is_adopted)
    }

    /// The slot's directory on the host.
    pub fn dir(&self) -> PathBuf {
        self.root.join(&self.nested.slots_dir).join(&self.slot)
    }
}

impl NestedVolume {
    /// A mount of the slot's directory as a subpath of the named volume.
    pub fn subpath_mount(&self, slot: &str) -> Mount {
        Mount {
            typ: Some(MountType::VOLUME),
            source: Some(self.volume.clone()),
            target: Some(self.target.display().to_string()),
            volume_options: Some(MountVolumeOptions {
                no_copy: Some(true),
                subpath: Some(self.slots_dir.join(slot).display().to_string()),
                ..MountVolumeOptions::default()
            }),
            ..Mount::default()
        }
    }

    /// A mount of the slot's directory for an Engine without subpaths. `mount_point` comes from [`crate::core::slot_paths`].
    pub fn bind_mount(&self, mount_point: &Path) -> Mount {
        Mount {
            typ: Some(MountType::BIND),
            source: Some(mount_point.display().to_string()),
            target: Some(self.target.display().to_string()),
            ..Mount::default()
        }
    }
}

/// Returns `SERVICE.SLOT` from the labels of a task's container. Global services have slot 0, because a node's id
/// changes when it rejoins.
pub fn slot_of(labels: &HashMap<String, String>) -> Option<String> {
    labels.get(label::TASK_ID).filter(|id| !id.is_empty())?;
    let (slot, _task) = labels.get(label::TASK_NAME)?.rsplit_once('.')?;
    let (service, number) = slot.rsplit_once('.')?;
    (!service.contains(['/', ':'])).then(|| format!("{service}.{}", number.parse::<u64>().unwrap_or(0)))
}

/// Returns the nested volumes among an image's `VOLUME` paths. A path at which the service mounts something is not
/// one of them.
pub fn find(host: &HostConfig, image_volumes: &[String]) -> Vec<NestedVolume> {
    let mounts = host.mounts.iter().flatten();
    let mounts = mounts
        .filter(|mount| !is_slot_mount(mount))
        .map(|mount| (path(&mount.target), Some(mount)));
    let binds = host.binds.iter().flatten().filter_map(|bind| {
        let mut parts = bind.split(':').map(Path::new);
        parts.next().filter(|source| !is_slot_dir(source))?;
        Some((parts.next()?, None))
    });
    let requested = Vec::from_iter(mounts.chain(binds));
    let nested = |target: &String| {
        let above = requested
            .iter()
            .filter(|(at, _)| Path::new(target).starts_with(at));
        let (at, outer) = above.max_by_key(|(at, _)| at.components().count())?;
        let outer = outer.filter(|mount| is_named_and_writable(mount))?;
        let inside = Path::new(target).strip_prefix(at).ok()?;
        let slots_dir = subpath(outer).join(inside).join(SLOTS_DIR);
        let parts = slots_dir.components().filter(|part| *part != Component::CurDir);
        let is_plain = parts.clone().all(|part| matches!(part, Component::Normal(_)));
        // The syntax of `HostConfig.Binds` cannot express a colon.
        (is_plain && !inside.as_os_str().is_empty() && !target.contains(':')).then(|| NestedVolume {
            target: Path::new(target).components().collect(),
            volume: outer.source.clone().unwrap_or_default(),
            slots_dir: parts.collect(),
        })
    };
    let mut found = Vec::from_iter(image_volumes.iter().filter_map(nested));
    found.sort_by(|a, b| a.target.cmp(&b.target));
    found.dedup();
    found
}

/// Returns the nested volumes of a task's container, as [`super::Engine::inspect`] describes it.
pub fn of_container(container: &ContainerInspectResponse) -> Vec<NestedMount> {
    let (Some(config), Some(host)) = (&container.config, &container.host_config) else {
        return Vec::new();
    };
    let Some(own_slot) = config.labels.as_ref().and_then(slot_of) else {
        return Vec::new();
    };
    let mounts = container.mounts.as_deref().unwrap_or_default();
    let describe = |(index, nested): (usize, NestedVolume)| {
        let inner = mounts
            .iter()
            .find(|mount| path(&mount.destination) == nested.target)?;
        let root = volume_root(container, &nested.volume)?;
        let (slot, anonymous) = match inner.name.as_ref().filter(|name| **name != nested.volume) {
            Some(name) => (
                own_slot.clone(),
                Some(root.parent()?.with_file_name(name).join("_data")),
            ),
            None => (path(&inner.source).file_name()?.to_str()?.to_string(), None),
        };
        Some(NestedMount {
            nested,
            root: root.to_path_buf(),
            index,
            slot,
            anonymous,
        })
    };
    let found = find(host, config.volumes.as_deref().unwrap_or_default());
    found.into_iter().enumerate().filter_map(describe).collect()
}

/// Returns the directory of a local volume that the container mounts.
pub fn volume_root<'a>(container: &'a ContainerInspectResponse, volume: &str) -> Option<&'a Path> {
    let is_outer = |mount: &&MountPoint| {
        mount.name.as_deref() == Some(volume)
            && mount.driver.as_deref() == Some("local")
            && !is_slot_dir(path(&mount.source))
    };
    Some(path(&container.mounts.iter().flatten().find(is_outer)?.source))
}

/// Makes the source of each nested volume in `Mounts` the slot's directory, so that two containers on the same data
/// have the same source. The Engine shows the volume's root for a subpath, the agent's mount point, or the old path
/// of an adopted volume.
///
/// An anonymous volume gets that source before its adoption too, because callers cache the result.
pub(super) fn resolve_sources(container: &mut ContainerInspectResponse) {
    let requested = container.host_config.iter_mut().flat_map(|host| &mut host.mounts);
    for mount in requested.flat_map(|mounts| mounts.extract_if(.., |mount| is_slot_mount(mount))) {
        if let Some(shown) = mount_at(&mut container.mounts, path(&mount.target))
            && mount.typ == Some(MountType::VOLUME)
        {
            shown.source = Some(path(&shown.source).join(subpath(&mount)).display().to_string());
        }
    }
    for mount in of_container(container) {
        if let Some(shown) = mount_at(&mut container.mounts, &mount.nested.target) {
            shown.source = Some(mount.dir().display().to_string());
            // The bind mount of an older Engine is a part of the named volume too.
            shown.name.get_or_insert(mount.nested.volume);
            shown.driver = Some("local".to_string());
        }
    }
}

fn mount_at<'a>(mounts: &'a mut Option<Vec<MountPoint>>, target: &Path) -> Option<&'a mut MountPoint> {
    let mut mounts = mounts.iter_mut().flatten();
    mounts.find(|mount| path(&mount.destination) == target)
}

/// Whether a container with these mounts may have an anonymous nested volume. The Engine's container list is enough
/// for this check.
pub fn may_have_anonymous(mounts: &[MountPoint]) -> bool {
    let volumes = || {
        mounts
            .iter()
            .filter(|mount| mount.name.as_ref().is_some_and(|name| !name.is_empty()))
    };
    let mut anonymous = volumes().filter(|mount| mount.name.as_deref().is_some_and(is_anonymous));
    anonymous.any(|inner| {
        volumes().any(|outer| {
            outer.name != inner.name && path(&inner.destination).starts_with(path(&outer.destination))
        })
    })
}

fn is_named_and_writable(mount: &Mount) -> bool {
    let driver = mount
        .volume_options
        .as_ref()
        .and_then(|options| options.driver_config.as_ref());
    let is_local = driver.is_none_or(|driver| {
        matches!(driver.name.as_deref(), None | Some("" | "local"))
            && driver.options.as_ref().is_none_or(HashMap::is_empty)
    });
    let is_named = mount.source.as_ref().is_some_and(|name| !name.is_empty());
    mount.typ == Some(MountType::VOLUME) && is_named && is_local && mount.read_only != Some(true)
}

/// Whether Skep has added the mount. A service may also bind a slot's directory by its path in the volume.
fn is_slot_mount(mount: &Mount) -> bool {
    let source = path(&mount.source);
    let is_below_mounts = |dir: &Path| dir.to_str().is_some_and(|dir| dir.ends_with(MOUNTS_SUFFIX));
    is_slot_dir(subpath(mount))
        || is_slot_dir(source) && source.ancestors().nth(4).is_some_and(is_below_mounts)
}

fn is_slot_dir(path: &Path) -> bool {
    path.parent().is_some_and(|parent| parent.ends_with(SLOTS_DIR))
}

fn subpath(mount: &Mount) -> &Path {
    mount
        .volume_options
        .as_ref()
        .map_or(Path::new(""), |options| path(&options.subpath))
}

fn path(text: &Option<String>) -> &Path {
    Path::new(text.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::core::slot_paths::mount_point;

    const ROOT: &str = "/docker/volumes/db/_data";

    fn named() -> Value {
        json!({"Type": "volume", "Source": "db", "Target": "/pg/"})
    }

    fn slots_dirs(mounts: Value, image_volume: &str) -> Vec<PathBuf> {
        let host = serde_json::from_value(json!({"Mounts": mounts, "Binds": ["/srv:/pg/host:rw"]})).unwrap();
        let found = find(&host, &[image_volume.to_string()]);
        found.into_iter().map(|nested| nested.slots_dir).collect()
    }

    #[test]
    fn a_volume_is_nested_if_the_nearest_mount_is_named_local_and_writable() {
        assert_eq!(
            slots_dirs(json!([named()]), "/pg/17/data/"),
            [Path::new("17/data/.skep-slots")]
        );
        for path in [
            "/pg",
            "/pgdata",
            "/pg/../etc",
            "pg/data",
            "/pg/host/data",
            "/pg/a:b",
        ] {
            assert!(slots_dirs(json!([named()]), path).is_empty(), "{path}");
        }
        let with = |key: &str, value: Value| {
            let mut mount = named();
            mount[key] = value;
            slots_dirs(json!([mount]), "/pg/data")
        };
        assert_eq!(
            with("VolumeOptions", json!({"Subpath": "./a"})),
            [Path::new("a/data/.skep-slots")]
        );
        for (key, value) in [
            ("ReadOnly", json!(true)),
            ("Type", json!("bind")),
            ("Source", json!("")),
            ("VolumeOptions", json!({"DriverConfig": {"Name": "nfs"}})),
            (
                "VolumeOptions",
                json!({"DriverConfig": {"Options": {"type": "nfs"}}}),
            ),
        ] {
            assert!(with(key, value.clone()).is_empty(), "{key}: {value}");
        }
        let anonymous = json!({"Type": "volume", "Target": "/pg/data"});
        assert!(slots_dirs(json!([named(), anonymous]), "/pg/data").is_empty());
    }

    #[test]
    fn every_kind_of_mount_resolves_to_the_slots_directory() {
        let dir = format!("{ROOT}/data/.skep-slots/db.2");
        let mount_point = mount_point(Path::new("/run/skep-mounts/t1"), 0, "db.2");
        for (api_minor, mut inner) in [
            (Some(41), json!({"Source": mount_point})),
            (Some(45), json!({"Name": "db", "Driver": "local", "Source": ROOT})),
            (
                None,
                json!({"Name": "0a", "Driver": "local", "Source": "/docker/volumes/0a/_data"}),
            ),
        ] {
            let mut host: HostConfig = serde_json::from_value(json!({"Mounts": [named()]})).unwrap();
            if let Some(api_minor) = api_minor {
                let nested = find(&host, &["/pg/data".into()]).remove(0);
                host.mounts.get_or_insert_default().push(match api_minor {
                    SUBPATH_SINCE => nested.subpath_mount("db.2"),
                    _ => nested.bind_mount(&mount_point),
                });
            }
            inner["Destination"] = json!("/pg/data");
            let outer = json!({"Name": "db", "Driver": "local", "Source": ROOT, "Destination": "/pg"});
            let labels = json!({label::TASK_ID: "t1", label::TASK_NAME: "db.2.t1"});
            let config = json!({"Labels": labels, "Volumes": {"/pg/data": {}}});
            let response = json!({"Config": config, "HostConfig": host, "Mounts": [inner, outer]});
            let mut container = serde_json::from_value(response).unwrap();
            resolve_sources(&mut container);
            assert_eq!(container.mounts.as_ref().unwrap()[0].source.as_ref(), Some(&dir));
            let mount = of_container(&container).remove(0);
            assert_eq!(mount.dir(), Path::new(&dir));
            let anonymous = api_minor
                .is_none()
                .then(|| PathBuf::from("/docker/volumes/0a/_data"));
            assert_eq!(mount.anonymous, anonymous);
        }
    }
}
