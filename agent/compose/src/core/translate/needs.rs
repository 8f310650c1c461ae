//! Collects the [`Needs`] of a translated service.

use std::collections::BTreeSet;

use skep_client::docker_api::Service;
use skep_model::{Mount, ServiceMode, ServiceSpec, address_ports, device_label};
use skep_orchestrator::state::is_global;
use skep_orchestrator::volume_data::bind_mounts;
use skep_orchestrator::{constraint, state};

use super::context::{Context, pinned_node};
use super::host_paths::{Storage, is_on_every_host, storage};
use super::volumes;
use crate::core::kept_volumes::{self, SERVICE_ID, SLOT};
use crate::core::needs::{HostPath, Needs, VolumeLocation};

pub fn collect(cx: &mut Context, spec: &ServiceSpec) -> Needs {
    let mut needs = Needs {
        unrecorded: volumes::find_unrecorded(cx, spec),
        host_access: host_access(cx, spec),
        previous_node: previous_node(cx, spec),
        slots: slots(spec),
        is_placed: cx.is_placed(),
        ..Needs::default()
    };
    for mount in &spec.task.container.mounts {
        add_mount(cx, spec, mount, &mut needs);
    }
    if kept_volumes::is_enabled(spec) {
        needs.slot_volumes = slot_volumes(cx, spec);
    }
    let has_address = spec.task.container.labels.contains_key(address_ports::LABEL);
    if has_address && !is_global(spec) && spec.task.constraints().is_empty() {
        needs
            .this_host
            .get_or_insert("has a port with an address".to_string());
    }
    if needs.this_host.is_some() {
        check_files_left_behind(cx, spec, &needs);
    }
    let has_one_node = needs.this_host.is_some() || names_one_node(spec);
    needs.is_spread = needs.is_placed && (needs.slots > 1 || is_global(spec)) && !has_one_node;
    needs
}

/// Whether one of the service's constraints names a single node.
pub fn names_one_node(spec: &ServiceSpec) -> bool {
    let mut constraints = spec.task.constraints().iter();
    constraints.any(|text| constraint::parse(text).is_ok_and(|parsed| parsed.is_pin()))
}

fn slots(spec: &ServiceSpec) -> u64 {
    match &spec.mode {
        Some(ServiceMode::ReplicatedJob(job)) => job.total_completions.max(1),
        _ => state::replicas_of(spec).max(1),
    }
}

fn add_mount(cx: &Context, spec: &ServiceSpec, mount: &Mount, needs: &mut Needs) {
    let stays = kept_volumes::is_enabled(spec);
    match storage(mount) {
        Storage::Volume(name) if stays && !name.contains("{{") => {
            needs.volumes.insert(name.to_string());
        }
        Storage::Anywhere | Storage::Volume(_) => {}
        Storage::Path(path) => {
            let is_relative = path == mount.source && cx.client.is_relative(cx.key, &mount.target);
            if is_relative {
                needs.this_host.get_or_insert(format!("mounts {path}"));
            }
            let mut dirs = bind_mounts::from_labels(&spec.labels);
            match dirs.find(|dir| stays && !is_relative && bind_mounts::is_within(path, dir)) {
                Some(dir) => add_data_dir(cx, dir, needs),
                None => needs.paths.push(HostPath {
                    path: path.trim_end_matches('/').to_string(),
                    is_writable: !mount.read_only,
                    may_start_empty: mount.bind.create_mountpoint
                        && !is_relative
                        && !cx.swarm.is_mounted(path),
                }),
            }
        }
    }
}

/// Adds a directory of the label `skep.volume.bind-mounts`. It can move like a volume, so it selects only the
/// first node.
fn add_data_dir(cx: &Context, dir: &str, needs: &mut Needs) {
    let is_recorded = cx.swarm.records.iter().any(|record| record.name == dir);
    if needs.volumes.insert(dir.to_string()) && !is_recorded && !needs.is_placed {
        needs.unrecorded.push(VolumeLocation {
            volume: dir.to_string(),
            node: needs.previous_node.as_ref().unwrap_or(&cx.swarm.node).clone(),
        });
    }
}

/// Returns the names of the volumes that belong to one slot. The image's volumes are not known yet, so those
/// of the deployed service stand in for them.
fn slot_volumes(cx: &Context, spec: &ServiceSpec) -> BTreeSet<String> {
    let id = cx
        .swarm
        .service(&spec.name)
        .map_or("", |service| service.id.as_str());
    let inherited = cx.existing.into_iter().flat_map(kept_volumes::mounts);
    let inherited = inherited.filter(|mount| !kept_volumes::is_mounted(spec, &mount.target));
    let mounts = spec.task.container.mounts.iter().chain(inherited);
    let templates = mounts.filter(|mount| mount.is_local_volume() && mount.source.contains(SLOT));
    let mut names = BTreeSet::new();
    for template in templates.map(|mount| mount.source.replace(SERVICE_ID, id)) {
        // A slot without a record has no data, so the number of records limits the work.
        let last = slots(spec).min(cx.swarm.records.len() as u64);
        names.extend((1..=last).map(|slot| template.replace(SLOT, &slot.to_string())));
    }
    names
}

fn host_access(cx: &Context, spec: &ServiceSpec) -> Option<&'static str> {
    let container = &spec.task.container;
    let devices = container.labels.get(device_label::LABEL);
    let mut devices = devices.into_iter().flat_map(|list| list.split(','));
    let is_local = |entry: &str| !is_on_every_host(entry.split(':').next().unwrap_or_default().trim());
    let mut hosts = cx.service.extra_hosts.iter();
    let uses = [
        (container.is_privileged(), "is privileged"),
        (devices.any(is_local), "uses devices"),
        (cx.service.network_mode == "host", "uses the host's network"),
        (
            hosts.any(|entry| entry.ends_with("host-gateway")),
            "connects to its host",
        ),
    ];
    uses.into_iter()
        .find(|(is_used, _)| *is_used)
        .map(|(_, text)| text)
}

/// Returns the deployed service whose node has the files of `spec`. That is the service itself, or else one
/// that writes to its paths, such as the same service before a rename, or one of an inactive profile.
fn predecessor<'a>(cx: &Context<'a>, spec: &ServiceSpec) -> Option<&'a Service> {
    let is_mounted = |written: &str| {
        let mut storages = spec.task.container.mounts.iter().map(storage);
        storages.any(|storage| {
            matches!(storage, Storage::Path(path)
                if bind_mounts::is_within(path, written) || bind_mounts::is_within(written, path))
        })
    };
    let writes = |service: &Service| written_paths(&service.spec).any(is_mounted);
    let is_pinned = |service: &Service| pinned_node(&service.spec).is_some();
    let own = cx.swarm.service(&spec.name);
    if cx.is_placed() || own.is_some_and(|own| is_pinned(own) || writes(own)) {
        return own;
    }
    let mut others = cx.swarm.services.iter();
    others.find(|other| is_pinned(other) && writes(other)).or(own)
}

/// Returns the node to which the [`predecessor`] is pinned. If another tool has deployed it without a pin,
/// returns the node on which it writes to one of the paths of `spec`.
fn previous_node(cx: &Context, spec: &ServiceSpec) -> Option<String> {
    let existing = predecessor(cx, spec)?;
    if let Some(node) = pinned_node(&existing.spec) {
        return Some(node.to_string());
    }
    let mut written = written_paths(&existing.spec);
    let is_kept = written.any(|old| written_paths(spec).any(|new| new == old));
    let nodes = cx.swarm.nodes_running(&existing.id);
    let node = nodes
        .first()
        .filter(|_| is_kept && !nodes.contains(cx.swarm.node.as_str()))?;
    Some(node.to_string())
}

fn written_paths(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    let writable = spec.task.container.mounts.iter().filter(|mount| !mount.read_only);
    writable.filter_map(|mount| match storage(mount) {
        Storage::Path(path) => Some(path),
        Storage::Anywhere | Storage::Volume(_) => None,
    })
}

/// Reports an error if a service that must run on this host has written to files on another node.
fn check_files_left_behind(cx: &mut Context, spec: &ServiceSpec, needs: &Needs) {
    let writer = predecessor(cx, spec).filter(|old| written_paths(&old.spec).next().is_some());
    let other = needs
        .previous_node
        .as_ref()
        .filter(|node| **node != cx.swarm.node);
    if let (Some(writer), Some(other)) = (writer, other) {
        let text = format!(
            "{} writes to files on {other}. Deploy there, or remove that service and copy its files here",
            writer.spec.name
        );
        cx.error("volumes", text);
    }
}
