//! Translates `volumes`, `tmpfs` and `shm_size`.
//!
//! A relative bind mount refers to files on the host that runs the command. If that host is the manager, the
//! service is pinned to it. Otherwise a small read-only file becomes a config, and any other relative mount
//! is refused.

use anyhow::bail;
use skep_model::*;

use super::context::{Context, FileInfo, pin_to, pinned_node};
use super::secrets_configs;
use crate::core::project;

/// The max size of a file that becomes a config, in bytes.
const MAX_CONFIG_SIZE: u64 = 500 * 1024;
/// The max length of a config's name without its hash.
const MAX_NAME_LEN: usize = 55;

pub fn attach(cx: &mut Context, spec: &mut ServiceSpec) {
    let service = cx.service;
    let mut is_pinned = false;
    let container = &mut spec.task.container;
    for mount in &service.volumes {
        let is_relative = mount.r#type == "bind" && cx.client.is_relative(cx.key, &mount.target);
        if is_relative && cx.client.is_remote() {
            match to_config(cx, mount) {
                Ok(reference) => container.configs.push(reference),
                Err(error) => cx.error("volumes", format!("{}: {error:#}", mount.source)),
            }
            continue;
        }
        let translated = translate(cx, mount, is_relative);
        is_pinned |= is_relative || translated.bind.create_mountpoint;
        container.mounts.push(translated);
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
    if is_pinned {
        pin(cx, spec);
    }
}

/// Pins the service to this host. Reports an error if the deployed service is pinned to another host, and has
/// a writable bind mount there.
fn pin(cx: &mut Context, spec: &mut ServiceSpec) {
    let node = &cx.swarm.node;
    let is_writable_bind = |mount: &Mount| mount.kind() == MountKind::Bind && !mount.read_only;
    let writer = cx
        .existing
        .filter(|old| old.task.container.mounts.iter().any(is_writable_bind));
    match writer.and_then(pinned_node).filter(|other| other != node) {
        Some(other) => {
            let text =
                format!("the service writes to files on {other}. Deploy there, or remove the service first");
            cx.error("volumes", text);
        }
        None => cx.warn(
            "volumes",
            format!("the service mounts files of {node}, so it runs only there"),
        ),
    }
    pin_to(spec, node);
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
            translated.volume.no_copy = mount.volume.nocopy;
            translated.volume.subpath.clone_from(&mount.volume.subpath);
            let volume = cx.project.volumes.get(&mount.source);
            translated.source = volume.map_or(&mount.source, |volume| &volume.name).clone();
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

fn bind_options(cx: &mut Context, mount: &project::Mount, is_relative: bool) -> BindOptions {
    let Some(bind) = &mount.bind else {
        return BindOptions::default();
    };
    if !bind.selinux.is_empty() {
        cx.warn(
            "volumes",
            format!("{} is not relabelled for SELinux", mount.source),
        );
    }
    // Compose creates a missing source directory, and Swarm does not. Ask for the directory to be created
    // only if the path refers to this host. A relative path always refers to this host. An absolute path may
    // refer to another host if the manager is remote, or if the service has constraints, a mode or a replica
    // count. Those settings show that the service was written for a swarm.
    let deploy = &cx.service.deploy;
    let is_placed =
        !deploy.placement.constraints.is_empty() || !deploy.mode.is_empty() || deploy.replicas.is_some();
    let is_here = is_relative || !(is_placed || cx.client.is_remote());
    let mut existing = cx.existing.iter().flat_map(|spec| &spec.task.container.mounts);
    let was_missing = match existing.find(|old| old.source == mount.source) {
        Some(old) if old.bind.create_mountpoint || !is_relative => old.bind.create_mountpoint,
        _ => cx.client.inspect(&mount.source) == FileInfo::Missing,
    };
    BindOptions {
        propagation: cx.parse::<Propagation>("volumes", &bind.propagation),
        create_mountpoint: is_here && was_missing && bind.create_host_path != Some(false),
        ..BindOptions::default()
    }
}

fn to_config(cx: &mut Context, mount: &project::Mount) -> anyhow::Result<SecretOrConfigReference> {
    let is_executable = match cx.client.inspect(&mount.source) {
        FileInfo::File { size, .. } if size > MAX_CONFIG_SIZE => {
            bail!("the file is too large for a config. Copy it into the image")
        }
        FileInfo::File { is_executable, .. } if mount.read_only => is_executable,
        FileInfo::File { .. } => bail!("the swarm cannot write to this host's files. Add :ro to send a copy"),
        FileInfo::Missing | FileInfo::Other => bail!(
            "the swarm cannot mount this host's directories. Use a named volume, or copy the files into the image"
        ),
    };
    let file_name = mount.target.rsplit('/').next().unwrap_or_default();
    let name = format!("{}_{file_name}", cx.scoped(cx.key));
    let name = name
        .chars()
        .filter(|c| c.is_ascii_alphanumeric() || "-_.".contains(*c));
    let name: String = name.take(MAX_NAME_LEN).collect();
    let hash = crc32c::crc32c(format!("{}:{}", cx.scoped(cx.key), mount.target).as_bytes());
    let name = format!("{name}-{hash:08x}");
    let spec = SecretOrConfigSpec {
        name: name.clone(),
        labels: cx.with_namespace(&Labels::new()),
        data: cx.client.read(&mount.source)?.into(),
        templating: None,
    };
    secrets_configs::add(cx, SecretOrConfigKind::Config, spec)?;
    Ok(SecretOrConfigReference {
        name,
        file: Some(FileTarget {
            name: mount.target.clone(),
            uid: "0".to_string(),
            gid: "0".to_string(),
            mode: if is_executable { 0o555 } else { 0o444 },
        }),
        ..SecretOrConfigReference::default()
    })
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
