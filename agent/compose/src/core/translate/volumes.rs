//! Finds the nodes where Compose or the user has created a service's volumes. On any other node, the service
//! would get new, empty volumes. After the first start, the swarm keeps the service with its data.

use skep_model::api::stack::UnrecordedVolume;
use skep_model::shell::{inline, quote};
use skep_model::{STACK_LABEL, ServiceSpec};
use skep_orchestrator::state::is_global;

use super::context::{Context, pinned_node};
use crate::core::desired_stack::PROJECT_LABEL;
use crate::core::kept_volumes::SERVICE_ID;
use crate::core::needs::VolumeLocation;

/// Returns the service's volumes that exist, but that the swarm has not recorded yet.
pub fn find_unrecorded(cx: &mut Context, spec: &ServiceSpec) -> Vec<VolumeLocation> {
    if is_global(spec) {
        return Vec::new();
    }
    let mounts = spec.task.container.mounts.iter();
    let mounts = mounts.filter(|mount| mount.is_local_volume() && !mount.source.contains(SERVICE_ID));
    let mut found = Vec::new();
    for name in mounts.map(|mount| mount.source.as_str()) {
        check_lookup(cx, name, !spec.task.constraints().is_empty());
        found.extend(node_of(cx, name).map(|node| VolumeLocation {
            volume: name.to_string(),
            node: node.to_string(),
        }));
    }
    found
}

/// Refuses an external volume that is not known to exist, as Compose does. Docker would create an empty one.
pub fn check_external(cx: &mut Context, name: &str) {
    if cx.swarm.knows_volume(name) || name.contains("{{") {
        return;
    }
    let unchecked = match cx.swarm.volumes.unreachable.join(", ") {
        nodes if nodes.is_empty() => nodes,
        nodes => format!(" ({nodes} did not respond)"),
    };
    cx.report.error(format!(
        "external volume {name} was not found on any node{unchecked}. To start without data, run {}",
        inline(&format!("docker volume create {}", quote(name)))
    ));
}

/// Reports a volume that may be on a node that did not respond.
fn check_lookup(cx: &mut Context, name: &str, is_constrained: bool) {
    let swarm = cx.swarm;
    if swarm.knows_volume(name) || swarm.volumes.unreachable.is_empty() {
        return;
    }
    let nodes = swarm.volumes.unreachable.join(", ");
    let text = format!("cannot check whether {name} exists on {nodes}");
    if is_constrained {
        cx.warn_of_danger("volumes", text);
    } else {
        let advice =
            "Bring the nodes back or remove them, or choose a node with deploy.placement.constraints";
        cx.error(
            "volumes",
            format!("{text}, so the service could start without its data. {advice}"),
        );
    }
}

/// Returns the node that has the data of a volume, if the swarm has not recorded the volume yet.
fn node_of<'a>(cx: &mut Context<'a>, name: &str) -> Option<&'a str> {
    let swarm = cx.swarm;
    let is_deployed = swarm.is_mounted(name);
    let found = swarm.volumes.volumes.iter();
    let found = found.filter(|volume| volume.name == name && !volume.labels.contains_key(STACK_LABEL));
    let found: Vec<&UnrecordedVolume> = found.collect();
    let is_from_compose = |volume: &UnrecordedVolume| volume.labels.contains_key(PROJECT_LABEL);
    let is_placed = !cx.service.deploy.placement.constraints.is_empty()
        || is_deployed && cx.existing.is_some_and(|spec| pinned_node(spec).is_none());
    let volume = match found[..] {
        // Do not pin the service. Its placement is already decided, and the volume does not come from
        // Compose, so one of the service's own tasks may have created it.
        [only] if !is_from_compose(only) && is_placed => return None,
        [only] => only,
        // Do not pin the service. Compose created none of these volumes, so assume that the user has prepared
        // one on each node that may need it.
        _ if !found.iter().any(|volume| is_from_compose(volume)) => return None,
        _ => {
            let here = found.iter().find(|volume| volume.node == swarm.node);
            if here.is_none() {
                let text = format!("several nodes have a volume {name}. Keep only one: see 'skep volume ls'");
                cx.error("volumes", text);
            }
            *here?
        }
    };
    let node = &volume.node;
    if volume.is_in_use && is_from_compose(volume) && !is_deployed {
        let text = format!("a container on {node} uses {name}. Run 'docker compose down' there, without -v");
        cx.error("volumes", text);
    }
    if !is_deployed {
        cx.warn(
            "volumes",
            format!("the service starts on {node}, which has the volume {name}"),
        );
    }
    Some(node)
}
