//! Translates `volumes`, `tmpfs` and `shm_size`.
//!
//! A relative bind mount refers to files on the host that runs the command. If that host is not the manager,
//! `remote_files.rs` sends the files. `placement.rs` chooses the nodes that have all other mounts.

use skep_model::*;

use super::context::{Context, FileInfo};
use super::{remote_files, volumes};
use crate::core::{kept_volumes, project};

pub fn attach(cx: &mut Context, spec: &mut ServiceSpec) {
    let service = cx.service;
    let container = &mut spec.task.container;
    for mount in &service.volumes {
        let is_relative = mount.r#type == "bind" && cx.client.is_relative(cx.key, &mount.target);
        if is_relative && cx.client.is_remote() {
            remote_files::attach(cx, mount, container);
        } else {
            container.mounts.push(translate(cx, mount, is_relative));
        }
    }
    for entry in &service.tmpfs {
        match parse_tmpfs(entry) {
            Some(mount) => container.mounts.push(mount),
            None => cx.error(
                "tmpfs",
                format!("{entry}: only size, mode, exec and ro are supported"),
            ),
        }
    }
    if let Some(size) = service.shm_size {
        let mut mount = tmpfs("/dev/shm");
        mount.tmpfs.size = size.integer();
        container.mounts.push(mount);
    }
    kept_volumes::name_anonymous(spec);
}

fn translate(cx: &mut Context, mount: &project::Mount, is_relative: bool) -> Mount {
    let mut translated = Mount {
        kind: cx.parse::<MountKind>("volumes", &mount.r#type),
        source: mount.source.clone(),
        target: mount.target.clone(),
        read_only: mount.read_only,
        ..Mount::default()
    };
    match translated.kind() {
        MountKind::Bind => translated.bind = bind_options(cx, mount, is_relative),
        MountKind::Tmpfs => {
            translated.tmpfs.size = mount.tmpfs.size.integer();
            translated.tmpfs.mode = mount.tmpfs.mode.0;
        }
        MountKind::Volume => {
            translated.volume.no_copy = mount.volume.nocopy || is_subpath_of_dependency(cx, mount);
            translated.volume.subpath.clone_from(&mount.volume.subpath);
            let volume = cx.project.volumes.get(&mount.source);
            translated.source = volume.map_or(&mount.source, |volume| &volume.name).clone();
            if volume.is_some_and(|volume| volume.external) {
                volumes::check_external(cx, &translated.source);
            }
            if let Some(volume) = volume.filter(|volume| !volume.external) {
                translated.volume.labels = cx.with_namespace(&volume.labels);
                translated.volume.driver = Driver {
                    name: volume.driver.clone(),
                    options: volume.driver_opts.clone(),
                };
            }
        }
    }
    translated
}

/// Whether the mount is a `subpath` of a volume that a dependency writes to. Compose creates all containers
/// before it starts one, so the directory does not exist yet when Docker would copy the image's files into it.
fn is_subpath_of_dependency(cx: &Context, mount: &project::Mount) -> bool {
    let dependencies = cx
        .service
        .depends_on
        .keys()
        .filter_map(|key| cx.project.services.get(key));
    let mut mounts = dependencies.flat_map(|service| &service.volumes);
    !mount.volume.subpath.is_empty() && mounts.any(|other| other.source == mount.source && !other.read_only)
}

fn bind_options(cx: &mut Context, mount: &project::Mount, is_relative: bool) -> BindOptions {
    let Some(bind) = &mount.bind else {
        return BindOptions::default();
    };
    if !bind.selinux.is_empty() {
        // The text names no mount, so the project gets it once. Some projects mark every mount.
        let text = "bind mounts with :z or :Z are not relabelled for SELinux";
        cx.report.warn(text.to_string());
    }
    // Compose creates a missing source directory, and Swarm does not. Ask for that unless placement keys say
    // which nodes have an absolute path. Docker's socket must never be replaced by a directory.
    let may_create = (is_relative || !cx.is_placed()) && !mount.source.ends_with("/docker.sock");
    let mut existing = cx.existing.iter().flat_map(|spec| &spec.task.container.mounts);
    let was_missing = match existing.find(|old| old.source == mount.source) {
        Some(old) if old.bind.create_mountpoint || !is_relative => old.bind.create_mountpoint,
        _ => cx.client.is_remote() || cx.client.inspect(&mount.source) == FileInfo::Missing,
    };
    BindOptions {
        propagation: cx.parse::<Propagation>("volumes", &bind.propagation),
        create_mountpoint: may_create && was_missing && bind.create_host_path != Some(false),
        ..BindOptions::default()
    }
}

fn tmpfs(target: &str) -> Mount {
    Mount {
        kind: MountKind::Tmpfs.into(),
        target: target.to_string(),
        ..Mount::default()
    }
}

/// Parses `PATH[:OPTION,...]`.
fn parse_tmpfs(entry: &str) -> Option<Mount> {
    let (target, options) = entry.split_once(':').unwrap_or((entry, ""));
    let mut mount = tmpfs(target);
    for option in options.split(',') {
        match option.split_once('=').unwrap_or((option, "")) {
            // These are the Engine's defaults.
            ("" | "rw" | "noexec" | "nosuid" | "nodev", "") => {}
            ("ro", "") => mount.read_only = true,
            ("exec", "") => mount.tmpfs.options.push(TmpfsOption {
                words: vec!["exec".to_string()],
            }),
            ("mode", mode) => mount.tmpfs.mode = u32::from_str_radix(mode, 8).ok()?,
            ("size", size) => mount.tmpfs.size = parse_size(size)?,
            _ => return None,
        }
    }
    Some(mount)
}

/// Parses a size in the format of tmpfs(5), such as `64m`.
fn parse_size(text: &str) -> Option<i64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit = text[number.len()..].to_ascii_lowercase();
    let power = ["", "k", "m", "g"].iter().position(|name| *name == unit)?;
    number.parse::<i64>().ok()?.checked_mul(1 << (10 * power))
}
