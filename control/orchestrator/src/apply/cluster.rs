//! Stores a new swarm with its ingress network, and updates the swarm's settings, join tokens and unlock key.
//! Decides when a new root certificate replaces the old one (`docker swarm ca --rotate`).
//! `control/api/src/swarm.rs` validates the settings.

use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult, check_version};
use super::{cron, network};
use crate::cron::swarm_labels;
use crate::errors::failed_precondition;
use crate::ipam::{FIRST_VNI, ingress_subnet};
use crate::network::{allow_list, default_egress};
use crate::state::ClusterState;
use crate::trusted_roots;

/// The name that the API shows for the ingress network.
const INGRESS_NETWORK_NAME: &str = "ingress";

/// Stores the swarm, its first node and the ingress network. The node gets index 1, and also Raft id 1 if it
/// is a manager.
pub fn init(state: &mut ClusterState, at: ApplyContext, c: &InitCluster) -> ApplyResult {
    if state.cluster.is_some() {
        return Err(failed_precondition("the swarm is initialized already"));
    }
    let mut next = state.clone();
    next.cluster = Some(Arc::new(Cluster {
        meta: at.new_meta(),
        ..c.cluster.clone()
    }));
    allow_list::check_swarm(&next, &c.cluster.spec)?;
    default_egress::check_swarm(&next, &c.cluster.spec)?;
    let applied = super::node::create(&mut next, at, &CreateNode { node: c.node.clone() })?;
    // If the user specified address pools, the ingress subnet comes from the first pool.
    let subnet = match c.ingress_subnet.as_str() {
        "" if c.cluster.default_address_pools.is_empty() => ingress_subnet(&next),
        requested => requested.to_string(),
    };
    let spec = NetworkSpec {
        name: INGRESS_NETWORK_NAME.to_string(),
        ingress: true,
        ipam: Some(Ipam {
            configs: vec![IpamConfig {
                subnet,
                ..Default::default()
            }],
            ..Default::default()
        }),
        ..Default::default()
    };
    next.last_vni = FIRST_VNI - 1;
    let id = c.ingress_network_id.clone();
    network::create(&mut next, at, &CreateNetwork { id, spec })?;
    *state = next;
    Ok(applied)
}

pub fn update(state: &mut ClusterState, at: ApplyContext, c: &UpdateCluster) -> ApplyResult {
    if let Some(spec) = &c.spec {
        allow_list::check_swarm(state, spec)?;
        default_egress::check_swarm(state, spec)?;
        cron::check_swarm(state, &spec.labels)?;
    }
    let labels = swarm_labels(state);
    let Some(cluster) = &mut state.cluster else {
        return Err(failed_precondition("the swarm is not initialized"));
    };
    if c.version != 0 {
        check_version(&cluster.meta, cluster.meta.version, c.version)?;
    }
    let cluster = Arc::make_mut(cluster);
    if let Some(spec) = &c.spec {
        cluster.spec = spec.clone();
    }
    // The swarm has an unlock key only while autolock is on (swarmkit manager/controlapi/cluster.go
    // UpdateCluster).
    let locked = cluster.spec.encryption.auto_lock_managers;
    if !locked {
        cluster.unlock_key = String::new();
    } else if (cluster.unlock_key.is_empty() || c.rotate_unlock_key)
        && let Some(key) = &c.unlock_key
    {
        cluster.unlock_key = key.clone();
    }
    if let Some(rotation) = &c.root_rotation {
        cluster.root_rotation = Some(rotation.clone());
    }
    if let Some(token) = &c.worker_token {
        cluster.worker_token = token.clone();
    }
    if let Some(token) = &c.manager_token {
        cluster.manager_token = token.clone();
    }
    at.touch(&mut cluster.meta);
    if cluster.spec.labels != labels {
        cron::sync_all_statuses(state, at, &labels);
    }
    Ok(Applied::default())
}

/// Replaces the old root certificate. From now on, join tokens refer to the new root, and nodes trust only
/// that root.
pub fn finish_rotation(state: &mut ClusterState, at: ApplyContext, c: &FinishRootRotation) -> ApplyResult {
    let Some(cluster) = &mut state.cluster else {
        return Err(failed_precondition("the swarm is not initialized"));
    };
    let rotation = cluster.root_rotation.clone();
    let Some(rotation) = rotation.filter(|r| r.ca_cert == c.ca_cert) else {
        return Err(failed_precondition("no rotation to this root is under way"));
    };
    let issuer = trusted_roots::digest(&rotation.ca_cert);
    if let Some(node) = state.nodes.values().find(|n| n.issuer_digest != issuer) {
        return Err(failed_precondition(format!(
            "node {} has no certificate of the new root yet",
            node.id
        )));
    }
    let cluster = Arc::make_mut(cluster);
    cluster.root_ca_cert = rotation.ca_cert;
    cluster.root_ca_key = rotation.ca_key;
    cluster.root_rotation = None;
    // Drop the tokens of `skep swarm token`, because they refer to the old root certificate.
    cluster.join_tokens.clear();
    cluster.worker_token = c.worker_token.clone();
    cluster.manager_token = c.manager_token.clone();
    at.touch(&mut cluster.meta);
    Ok(Applied::default())
}
