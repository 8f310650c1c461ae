//! Keeps anonymous volumes, and those of an image's `VOLUME`, across updates and crashes. Compose does that,
//! but Swarm gives each task new ones.
//!
//! Each such volume gets a name with the service's id and the slot. The id makes a service that is removed
//! and deployed again start with new volumes, as after `docker compose down`. The old volumes remain.

use skep_model::{Mount, MountKind, STACK_LABEL, ServiceMode, ServiceSpec};
use skep_orchestrator::labels;
use skep_orchestrator::placement_labels::AFFINITY_LABEL;
use skep_orchestrator::state::{is_job, mode_of};
use skep_orchestrator::volume_data::bind_mounts::is_within;

use super::swarm_state::Swarm;

pub const SERVICE_ID: &str = "{{.Service.ID}}";
pub const SLOT: &str = "{{.Task.Slot}}";
/// The max length of the part of a volume's name that comes from its path.
const MAX_PATH_PART_LEN: usize = 32;

/// Whether the service's volumes are kept. If not, each task gets new ones, as in Swarm.
pub fn is_enabled(spec: &ServiceSpec) -> bool {
    labels::flag(&spec.labels, AFFINITY_LABEL) != Some(false)
}

/// Names the anonymous volumes of the spec.
pub fn name_anonymous(spec: &mut ServiceSpec) {
    let is_anonymous = |mount: &Mount| mount.kind() == MountKind::Volume && mount.source.is_empty();
    if !is_enabled(spec) {
        return;
    }
    let mut mounts = std::mem::take(&mut spec.task.container.mounts);
    for mount in mounts.iter_mut().filter(|mount| is_anonymous(mount)) {
        set_name(spec, mount);
    }
    spec.task.container.mounts = mounts;
}

/// Adds a kept volume for each of the image's volumes at which the spec mounts nothing.
pub fn add<'a>(spec: &mut ServiceSpec, paths: impl IntoIterator<Item = &'a str>) {
    for path in paths {
        if is_enabled(spec) && path.starts_with('/') && !is_mounted(spec, path) {
            let mut mount = Mount {
                kind: MountKind::Volume.into(),
                target: path.trim_end_matches('/').to_string(),
                ..Mount::default()
            };
            set_name(spec, &mut mount);
            spec.task.container.mounts.push(mount);
        }
    }
}

/// Whether the deployed service leaves the image's volume at `path` to its node, which keeps it inside the named
/// volume above. A kept volume would hide that data.
pub fn is_nested(deployed: &ServiceSpec, path: &str) -> bool {
    let mut mounts = deployed.task.container.mounts.iter();
    !is_mounted(deployed, path)
        && mounts.any(|mount| {
            let is_named = mount.is_local_volume() && mount.source != name(&deployed.name, &mount.target);
            is_named && !mount.read_only && is_within(path, mount.target.trim_end_matches('/'))
        })
}

/// Whether a node would keep an empty volume of the image at `path`, and the service would stay with that data. An
/// external volume has no label of the stack, and may have another driver.
pub fn may_nest(spec: &ServiceSpec, swarm: &Swarm, path: &str) -> bool {
    let mounts = spec.task.container.mounts.iter();
    let above = mounts.filter(|mount| is_within(path, mount.target.trim_end_matches('/')));
    let is_own = |mount: &Mount| {
        let is_named = mount.is_local_volume() && !mount.source.contains("{{");
        let is_local = mount.volume.labels.contains_key(STACK_LABEL) || swarm.has_local_volume(&mount.source);
        is_named && is_local && !mount.read_only
    };
    let has_several = matches!(&spec.mode, Some(ServiceMode::Replicated(mode)) if mode.replicas > Some(1));
    above.max_by_key(|mount| mount.target.len()).is_some_and(is_own)
        && !(has_several || is_job(spec) || is_mounted(spec, path) || path.contains(':'))
}

/// Returns the mounts of the spec's kept volumes.
pub fn mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    let mounts = spec.task.container.mounts.iter();
    mounts.filter(|mount| mount.source == name(&spec.name, &mount.target))
}

/// Whether the spec has a mount or a config at this path.
pub fn is_mounted(spec: &ServiceSpec, path: &str) -> bool {
    let container = &spec.task.container;
    let files = container.configs.iter().filter_map(|config| config.file.as_ref());
    let mounts = container.mounts.iter().map(|mount| &mount.target);
    let mut targets = mounts.chain(files.map(|file| &file.name));
    targets.any(|target| target.trim_end_matches('/') == path.trim_end_matches('/'))
}

/// Returns the plan's entries about kept volumes. Each service comes with its deployed spec.
pub fn describe<'a>(
    services: impl IntoIterator<Item = (&'a ServiceSpec, Option<&'a ServiceSpec>)>,
) -> Vec<String> {
    let services = services.into_iter();
    let mut entries: Vec<String> = services
        .filter_map(|(spec, existing)| entry(spec, existing))
        .collect();
    if !entries.is_empty() {
        entries.push(format!(
            "with the label {AFFINITY_LABEL}=false, such a service runs anywhere, and loses its data at each restart"
        ));
    }
    entries
}

fn entry(spec: &ServiceSpec, existing: Option<&ServiceSpec>) -> Option<String> {
    let line = |mount: &Mount| {
        let is_new = existing.is_none_or(|old| mounts(old).all(|kept| kept.source != mount.source));
        let volume = if is_new { "a new volume" } else { "its volume" };
        format!("\n    it keeps {} in {volume}", mount.target)
    };
    let lines: String = mounts(spec).map(line).collect();
    let pin = match mode_of(spec) {
        "replicated" => "stays on the node where it starts",
        _ => "has volumes on each node where it runs",
    };
    (!lines.is_empty()).then(|| format!("{} {pin}{lines}", spec.name))
}

fn set_name(spec: &ServiceSpec, mount: &mut Mount) {
    mount.source = name(&spec.name, &mount.target);
    let stack = spec.labels.get_key_value(STACK_LABEL);
    let label = stack.map(|(key, value)| (key.clone(), value.clone()));
    mount.volume.labels.extend(label);
}

fn name(service: &str, target: &str) -> String {
    let path = target.trim_end_matches('/');
    let last = path.rsplit('/').next().unwrap_or_default().chars();
    let last = last.filter(char::is_ascii_alphanumeric).take(MAX_PATH_PART_LEN);
    let last: String = last.collect();
    let hash = crc32c::crc32c(path.as_bytes());
    format!("{service}_{last}-{hash:08x}-{SERVICE_ID}-{SLOT}")
}
