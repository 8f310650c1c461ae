//! Builds the mounts of a task's container: those in the spec, plus resolv.conf, hosts, secrets and configs.
//! Skep's API socket replaces a mounted Docker socket. Rejects invalid mounts, and options that need a newer
//! Docker Engine.

use std::collections::BTreeMap;
use std::path::Path;

use bollard::models::*;
use skep_model::json::is_empty;
use skep_model::{
    ContainerSpec, Mount as MountSpec, MountKind, Propagation, StringEnum, VolumeOptions, docker_socket,
};

use super::context::{CreateError, NodeContext};

/// The minor API version that added `BindOptions.CreateMountpoint`.
const CREATE_MOUNTPOINT_SINCE: usize = 42;

/// The values of `HostConfig.Mounts` and `HostConfig.Binds`.
pub struct Mounts {
    pub mounts: Vec<Mount>,
    pub binds: Vec<String>,
}

/// Builds all mounts of a task's container. Fails if the node's Engine is too old for a mount option.
pub fn mounts(spec: &ContainerSpec, context: &NodeContext) -> Result<Mounts, CreateError> {
    let mut mounts = Vec::with_capacity(spec.mounts.len() + context.files.len() + 1);
    for requested in &spec.mounts {
        mounts.push(mount(requested, spec, context)?);
    }
    let files = context.files.iter().map(|(path, target)| Mount {
        read_only: Some(true),
        ..file_mount(path, target)
    });
    mounts.extend(files);
    for (path, target) in &context.etc_files {
        if mounts.iter().all(|mount| mount.target.as_ref() != Some(target)) {
            mounts.push(Mount {
                read_only: spec.read_only.then_some(true),
                ..file_mount(path, target)
            });
        }
    }
    let mut binds = Vec::new();
    if context.api_minor < CREATE_MOUNTPOINT_SINCE {
        let creates_source = |mount: &mut Mount| {
            let options = mount.bind_options.as_ref();
            options.is_some_and(|options| options.create_mountpoint == Some(true))
        };
        for mount in mounts.extract_if(.., creates_source) {
            binds.push(legacy_bind(mount).ok_or(CreateError::EngineTooOld {
                option: "creating the source of this bind mount",
                since: CREATE_MOUNTPOINT_SINCE,
                have: context.api_minor,
            })?);
        }
    }
    Ok(Mounts { mounts, binds })
}

/// Converts a bind mount to the syntax of `docker run --volume`. With that syntax, every Engine version
/// creates a missing source directory. Returns `None` if that syntax cannot express the mount.
fn legacy_bind(mount: Mount) -> Option<String> {
    let options = mount.bind_options?;
    let source = mount.source?;
    let target = mount.target?;
    if source.contains(':') || target.contains(':') || options.non_recursive == Some(true) {
        return None;
    }
    let access = if mount.read_only == Some(true) { "ro" } else { "rw" };
    let propagation = options
        .propagation
        .map_or_else(String::new, |mode| format!(",{mode}"));
    Some(format!("{source}:{target}:{access}{propagation}"))
}

fn file_mount(path: &Path, target: &str) -> Mount {
    Mount {
        typ: Some(MountType::BIND),
        source: Some(path.to_string_lossy().into_owned()),
        target: Some(target.to_string()),
        ..Mount::default()
    }
}

fn mount(requested: &MountSpec, spec: &ContainerSpec, context: &NodeContext) -> Result<Mount, CreateError> {
    check_api_version(requested, context.api_minor)?;
    let typ = match requested.kind() {
        MountKind::Bind => MountType::BIND,
        MountKind::Volume => MountType::VOLUME,
        MountKind::Tmpfs => MountType::TMPFS,
    };
    let mut source = requested.source.clone();
    let label = spec.labels.get(docker_socket::LABEL).map(String::as_str);
    if typ == MountType::BIND
        && let Some(socket) = context.sockets.replacement_for(&source, label)
    {
        source = socket.to_string();
    }
    Ok(Mount {
        typ: Some(typ),
        source: (!source.is_empty()).then_some(source),
        target: Some(requested.target.clone()),
        read_only: Some(requested.read_only),
        bind_options: (typ == MountType::BIND).then(|| bind_options(requested)),
        volume_options: (typ == MountType::VOLUME).then(|| volume_options(requested)),
        tmpfs_options: (typ == MountType::TMPFS).then(|| MountTmpfsOptions {
            size_bytes: Some(requested.tmpfs.size).filter(|size| *size != 0),
            mode: Some(i64::from(requested.tmpfs.mode)).filter(|mode| *mode != 0),
            options: Some(requested.tmpfs.options.iter().map(|o| o.words.clone()).collect())
                .filter(|options: &Vec<_>| !options.is_empty()),
        }),
        ..Mount::default()
    })
}

/// Fails if the mount is invalid, regardless of the node. Uses the Engine's error texts: moby
/// daemon/cluster/executor/container/validate.go and daemon/volume/mounts/linux_parser.go.
pub fn check(mount: &MountSpec) -> Result<(), CreateError> {
    let MountSpec { source, target, .. } = mount;
    let invalid = |text: String| Err(CreateError::Mount(text));
    let config = |reason: &str| {
        invalid(format!(
            "invalid mount config for type {:?}: {reason}",
            mount.kind().as_str()
        ))
    };
    if !target.starts_with('/') {
        return invalid(format!(
            "invalid mount target, must be an absolute path: {target}"
        ));
    }
    match mount.kind() {
        MountKind::Bind if !source.starts_with('/') => invalid(format!(
            "invalid bind mount source, must be an absolute path: {source}"
        )),
        MountKind::Volume if source.starts_with('/') => invalid(format!(
            "invalid volume mount source, must not be an absolute path: {source}"
        )),
        MountKind::Tmpfs if !source.is_empty() => {
            invalid("invalid tmpfs source, source must be empty".to_string())
        }
        MountKind::Volume if !mount.volume.subpath.is_empty() && source.is_empty() => {
            config("must not set Subpath when using anonymous volumes")
        }
        kind => match mismatched_options(mount, kind) {
            Some(name) => config(&format!("field {name} must not be specified")),
            None => Ok(()),
        },
    }
}

/// Finds options that belong to a mount type other than `kind`.
fn mismatched_options(mount: &MountSpec, kind: MountKind) -> Option<&'static str> {
    let options = [
        (MountKind::Bind, !is_empty(&mount.bind), "BindOptions"),
        (MountKind::Volume, !is_empty(&mount.volume), "VolumeOptions"),
        (MountKind::Tmpfs, !is_empty(&mount.tmpfs), "TmpfsOptions"),
    ];
    let foreign = options
        .iter()
        .find(|(option_kind, has, _)| *option_kind != kind && *has);
    foreign.map(|(.., name)| *name)
}

/// Fails if the mount uses an option that the Engine's API version lacks. The versions are from moby
/// api/docs/CHANGELOG.md.
fn check_api_version(requested: &MountSpec, have: usize) -> Result<(), CreateError> {
    let options = [
        (
            requested.bind.read_only_force_recursive,
            44,
            "a bind mount that is read-only throughout",
        ),
        (!requested.volume.subpath.is_empty(), 45, "a subpath of a volume"),
        (
            !requested.tmpfs.options.is_empty(),
            46,
            "an option of a tmpfs mount",
        ),
    ];
    match options
        .into_iter()
        .find(|(is_used, since, _)| *is_used && have < *since)
    {
        Some((_, since, option)) => Err(CreateError::EngineTooOld { option, since, have }),
        None => Ok(()),
    }
}

fn bind_options(requested: &MountSpec) -> MountBindOptions {
    let set = |on: bool| on.then_some(true);
    MountBindOptions {
        propagation: propagation(requested.bind.propagation()),
        non_recursive: set(requested.bind.non_recursive),
        create_mountpoint: set(requested.bind.create_mountpoint),
        read_only_non_recursive: set(requested.bind.read_only_non_recursive),
        read_only_force_recursive: set(requested.bind.read_only_force_recursive),
    }
}

fn propagation(requested: Propagation) -> Option<MountBindOptionsPropagationEnum> {
    use MountBindOptionsPropagationEnum as P;
    match requested {
        Propagation::Default => None,
        Propagation::Private => Some(P::PRIVATE),
        Propagation::Rprivate => Some(P::RPRIVATE),
        Propagation::Shared => Some(P::SHARED),
        Propagation::Rshared => Some(P::RSHARED),
        Propagation::Slave => Some(P::SLAVE),
        Propagation::Rslave => Some(P::RSLAVE),
    }
}

fn volume_options(requested: &MountSpec) -> MountVolumeOptions {
    let map = |map: &BTreeMap<String, String>| Some(map.clone().into_iter().collect());
    let VolumeOptions { driver, .. } = &requested.volume;
    MountVolumeOptions {
        no_copy: Some(requested.volume.no_copy),
        labels: map(&requested.volume.labels),
        driver_config: (!is_empty(driver)).then(|| MountVolumeOptionsDriverConfig {
            name: Some(driver.name.clone()).filter(|name| !name.is_empty()),
            options: map(&driver.options),
        }),
        subpath: Some(requested.volume.subpath.clone()).filter(|path| !path.is_empty()),
    }
}
