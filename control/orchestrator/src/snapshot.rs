//! Encodes and decodes the swarm's state for Raft snapshots. Each new kind of object needs a field here.
//! `control/manager/src/raft/snapshot_trigger.rs` decides when a snapshot is made.
//!
//! The protobuf tags are part of the disk and wire format.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use skep_model::*;

use crate::response_cache::ProposerRecord;
use crate::state::{ClusterState, Quarantine, SubnetCache};

/// The version of the snapshot format. Raise it if older versions of Skep would misread a new snapshot.
const FORMAT_VERSION: u32 = 1;
/// The tag of `Snapshot::tasks`.
const TASKS_TAG: u32 = 6;

#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
#[prost(prost_path = "skep_model::prost_shim")]
struct Snapshot {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(message, optional, tag = "3")]
    cluster: Option<Cluster>,
    #[prost(message, repeated, tag = "4")]
    nodes: Vec<Node>,
    #[prost(message, repeated, tag = "5")]
    services: Vec<Service>,
    #[prost(message, repeated, tag = "6")]
    tasks: Vec<Task>,
    #[prost(message, repeated, tag = "7")]
    networks: Vec<Network>,
    #[prost(message, repeated, tag = "8")]
    attachments: Vec<Attachment>,
    #[prost(uint32, tag = "9")]
    last_node_index: u32,
    #[prost(uint64, tag = "10")]
    last_raft_id: u64,
    #[prost(uint32, tag = "11")]
    last_vni: u32,
    #[prost(message, repeated, tag = "12")]
    quarantined: Vec<QuarantineRecord>,
    #[prost(message, repeated, tag = "13")]
    floating_ips: Vec<FloatingIp>,
    #[prost(uint32, tag = "14")]
    last_floating_ip_index: u32,
    #[prost(message, repeated, tag = "15")]
    secrets: Vec<SecretOrConfig>,
    #[prost(message, repeated, tag = "16")]
    configs: Vec<SecretOrConfig>,
    #[prost(message, repeated, tag = "17")]
    responses: Vec<ProposerRecord>,
    #[prost(message, repeated, tag = "23")]
    removed_nodes: Vec<NodeId>,
    #[prost(message, repeated, tag = "26")]
    deny_list: Vec<DenyShard>,
    #[prost(message, repeated, tag = "30")]
    volume_moves: Vec<VolumeMove>,
    #[prost(message, optional, tag = "32")]
    backup_repository: Option<BackupRepository>,
    #[prost(message, repeated, tag = "33")]
    volume_jobs: Vec<VolumeJob>,
    #[prost(int64, tag = "35")]
    replication_interval: Nanos,
    #[prost(message, repeated, tag = "36")]
    volume_replications: Vec<VolumeReplication>,
    #[prost(message, repeated, tag = "37")]
    volume_leases: Vec<VolumeLease>,
    #[prost(message, repeated, tag = "38")]
    volumes: Vec<VolumeRecord>,
    #[prost(btree_map = "string, uint64", tag = "39")]
    volume_scans: BTreeMap<NodeId, u64>,
    #[prost(message, repeated, tag = "49")]
    volume_names: Vec<VolumeNames>,
    #[prost(message, repeated, tag = "75")]
    directory_pins: Vec<DirectoryPin>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "skep_model::prost_shim")]
struct QuarantineRecord {
    #[prost(message, required, tag = "1")]
    network_id: NetworkId,
    /// An address, or the subnet of a removed network.
    #[prost(message, required, tag = "2")]
    address: Address,
    #[prost(int64, tag = "3")]
    until: Timestamp,
    #[prost(message, required, tag = "4")]
    reserved_on: NodeId,
}

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("snapshot does not decode")]
    Decode(#[from] prost::DecodeError),
    #[error("snapshot has format {0}, this version reads format {FORMAT_VERSION}")]
    Format(u32),
}

/// Encodes the state. Records are ordered by id, so equal states give equal bytes.
pub fn encode(state: &ClusterState) -> Vec<u8> {
    let quarantined = state
        .quarantined
        .iter()
        .map(|((network_id, address), quarantine)| QuarantineRecord {
            network_id: network_id.clone(),
            address: (*address).into(),
            until: quarantine.until,
            reserved_on: quarantine.reserved_on.clone(),
        });
    let mut bytes = Snapshot {
        format: FORMAT_VERSION,
        index: state.index,
        cluster: state.cluster.as_deref().cloned(),
        nodes: records(&state.nodes),
        services: records(&state.services),
        ..Snapshot::default()
    }
    .encode_to_vec();
    // The tasks make up most of a large state, so they are encoded directly instead of being copied first.
    // The fields stay in the order of their tags.
    for task in state.tasks.values() {
        prost::encoding::message::encode(TASKS_TAG, &**task, &mut bytes);
    }
    let rest = Snapshot {
        networks: records(&state.networks),
        attachments: records(&state.attachments),
        last_node_index: state.last_node_index,
        last_raft_id: state.last_raft_id,
        last_vni: state.last_vni,
        quarantined: quarantined.collect(),
        floating_ips: records(&state.floating_ips),
        last_floating_ip_index: state.last_floating_ip_index,
        secrets: records(&state.secrets),
        configs: records(&state.configs),
        responses: state.responses.records(),
        removed_nodes: state.removed_nodes.to_vec(),
        deny_list: records(&state.deny_list),
        volume_moves: records(&state.volume_moves),
        volumes: records(&state.volumes),
        volume_scans: state.volume_scans.clone(),
        volume_names: records(&state.volume_names),
        directory_pins: records(&state.directory_pins),
        backup_repository: state.backup_repository.as_deref().cloned(),
        volume_jobs: records(&state.volume_jobs),
        replication_interval: state.replication_interval,
        volume_replications: records(&state.volume_replications),
        volume_leases: records(&state.volume_leases),
        ..Snapshot::default()
    };
    bytes.extend(rest.encode_to_vec());
    bytes
}

fn records<'a, K: 'a, T: Clone + 'a>(by_id: impl IntoIterator<Item = (&'a K, &'a Arc<T>)>) -> Vec<T> {
    by_id.into_iter().map(|(_, record)| T::clone(record)).collect()
}

pub fn decode(bytes: &[u8]) -> Result<ClusterState, SnapshotError> {
    let mut snapshot = Snapshot::decode(bytes)?;
    if snapshot.format != FORMAT_VERSION {
        return Err(SnapshotError::Format(snapshot.format));
    }
    share_specs(&mut snapshot.tasks);
    Ok(ClusterState {
        index: snapshot.index,
        cluster: snapshot.cluster.map(Arc::new),
        nodes: by_id(snapshot.nodes, |n| &n.id),
        services: by_id(snapshot.services, |s| &s.id),
        tasks: by_id(snapshot.tasks, |t| &t.id),
        networks: by_id(snapshot.networks, |n| &n.id),
        attachments: by_id(snapshot.attachments, |a| &a.id),
        last_node_index: snapshot.last_node_index,
        last_raft_id: snapshot.last_raft_id,
        last_vni: snapshot.last_vni,
        quarantined: snapshot
            .quarantined
            .into_iter()
            .map(|r| {
                let quarantine = Quarantine {
                    until: r.until,
                    reserved_on: r.reserved_on,
                };
                ((r.network_id, r.address.net()), quarantine)
            })
            .collect(),
        floating_ips: by_id(snapshot.floating_ips, |a| &a.id),
        last_floating_ip_index: snapshot.last_floating_ip_index,
        secrets: by_id(snapshot.secrets, |s| &s.id),
        configs: by_id(snapshot.configs, |c| &c.id),
        subnet_cache: SubnetCache::default(),
        responses: snapshot.responses.into_iter().collect(),
        removed_nodes: Arc::new(snapshot.removed_nodes),
        deny_list: by_id(snapshot.deny_list, |shard| &shard.id),
        volume_moves: by_id(snapshot.volume_moves, |volume_move| &volume_move.id),
        volumes: by_id(snapshot.volumes, |volume| &volume.id),
        volume_scans: snapshot.volume_scans,
        volume_names: by_id(snapshot.volume_names, |list| &list.node_id),
        directory_pins: by_id(snapshot.directory_pins, |pin| &pin.id),
        backup_repository: snapshot.backup_repository.map(Arc::new),
        volume_jobs: by_id(snapshot.volume_jobs, |job| &job.id),
        replication_interval: snapshot.replication_interval,
        volume_replications: by_id(snapshot.volume_replications, |replication| &replication.id),
        volume_leases: by_id(snapshot.volume_leases, |lease| &lease.terms.id),
    })
}

/// Deduplicates the specs of tasks that belong to the same version of a service. A snapshot stores a copy in
/// each task.
fn share_specs(tasks: &mut [Task]) {
    let mut shared_specs = BTreeMap::new();
    for task in tasks {
        let first = shared_specs.entry((&task.service_id, task.spec_version));
        let (spec, service) = first.or_insert_with(|| (task.spec.clone(), task.service.clone()));
        task.spec.share_with(spec);
        task.service.share_with(service);
    }
}

fn by_id<T, K: Clone, M: FromIterator<(K, Arc<T>)>>(records: Vec<T>, id: impl Fn(&T) -> &K) -> M {
    records
        .into_iter()
        .map(|r| (id(&r).clone(), Arc::new(r)))
        .collect()
}
