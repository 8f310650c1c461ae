//! The set of assignments that managers send to a node. Add new kinds of assignments here. The node stores
//! the set on disk in the same form. This file also computes the difference between two sets. The individual
//! assignments are defined in the other files of this directory, or with their feature.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use bytes::{Buf, BufMut};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Enumeration, Message};

use super::encoded::{EncodedAssignment, EncodedChanges};
use super::{
    AttachmentAssignment, CertificateAssignment, ChallengeAssignment, EndedTaskAssignment,
    EndpointAssignment, ExposedServiceAssignment, FloatingIpAssignment, GatewayAssignment, NetworkAssignment,
    PeerAssignment, PublishedServiceAssignment, ServiceAssignment, ServiceDnsAssignment, SwarmAssignment,
    TaskAssignment, ZoneAssignment,
};
use crate::deny_list::{DenyShard, TrustedProxyAssignment};
use crate::open_enum::{OpenEnum, enum_accessors};
use crate::policy::RestrictedPortsAssignment;
use crate::secret_config::{SecretOrConfigAssignment, secret_or_config_key};
use crate::spare_image::SpareImageAssignment;
use crate::volume_backup::{RepositoryAssignment, VolumeJobAssignment};
use crate::volume_move::MoveAssignment;
use crate::volume_record::{VolumeAssignment, VolumeScanAssignment};
use crate::volume_replication::{LeaseAssignment, ReplicationAssignment};
use crate::{
    AttachmentId, FloatingIpId, LeaseId, MoveId, NetworkId, NodeId, ReplicationId, SecretOrConfigId,
    ServiceId, TaskId, VolumeJobId,
};

/// One message of the assignment stream. If an INCREMENTAL message's `applies_to` differs from the Raft index
/// of the node's current assignments, the node restarts the stream.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct AssignmentsMessage {
    #[prost(message, required, tag = "1")]
    pub kind: OpenEnum<AssignmentsKind>,
    /// Raft index of the set that the changes apply to; 0 for COMPLETE.
    #[prost(uint64, tag = "2")]
    pub applies_to: u64,
    /// Raft index of the resulting set.
    #[prost(uint64, tag = "3")]
    pub results_in: u64,
    #[prost(message, required, tag = "4")]
    pub changes: AssignmentChanges,
    /// A digest of the peers in the resulting set. The node sends its last digest back when it opens a
    /// session.
    #[prost(bytes, tag = "5")]
    pub peers_digest: Vec<u8>,
    /// Whether the node reuses the peers that it already has. If set, the node applies the changes of this
    /// COMPLETE message to [`Assignments::cached_peers`] instead of an empty set. A node sends the digest of
    /// its peers when it opens a session. The leader sets this flag if it knows the peers with that digest.
    #[prost(bool, tag = "6")]
    pub keeps_peers: bool,
}

enum_accessors!(AssignmentsMessage { kind / set_kind: AssignmentsKind });

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum AssignmentsKind {
    Complete = 0,
    Incremental = 1,
}

/// An assignment of any kind.
pub trait Assignment {
    fn insert_into(self, assignments: &mut Assignments);
}

/// Defines [`Assignments`] from a list of kinds. Each line gives the field's name, the types of the key
/// and the assignment, the protobuf tag, and the key of an assignment.
macro_rules! items {
    ($($(#[$doc:meta])* $kind:ident: $key_type:ty => $item:ty = $tag:tt, |$one:ident| $key:expr;)+) => {
        /// Everything that the managers send to a node: its tasks and attachments, the secrets and configs
        /// that its tasks use, the networks that it hosts, and the data that every node needs.
        #[derive(Clone, PartialEq, Message)]
        #[prost(prost_path = "crate::prost_shim")]
        #[prost(skip_debug)]
        pub struct Assignments {
            /// The swarm-wide settings. Absent until the node has received its first set.
            #[prost(message, optional, tag = "1")]
            pub swarm: Option<SwarmAssignment>,
            $(
                $(#[$doc])*
                #[prost(btree_map = "string, message", tag = $tag)]
                pub $kind: BTreeMap<$key_type, $item>,
            )+
        }

        // Implemented by hand, because the `Debug` that prost derives accepts only maps with `String` keys.
        impl fmt::Debug for Assignments {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct("Assignments")
                    .field("swarm", &self.swarm)
                    $(.field(stringify!($kind), &self.$kind))+
                    .finish()
            }
        }

        $(
            impl Assignment for $item {
                fn insert_into(self, items: &mut Assignments) {
                    let $one = &self;
                    items.$kind.insert($key, self);
                }
            }
        )+

        impl Assignments {
            pub fn len(&self) -> usize {
                usize::from(self.swarm.is_some()) $(+ self.$kind.len())+
            }

            pub fn is_empty(&self) -> bool {
                self.len() == 0
            }

            /// The changes that turn this set into `new`.
            pub fn changes_to(&self, new: &Assignments) -> AssignmentChanges {
                AssignmentChanges {
                    put: Assignments {
                        swarm: new.swarm.clone().filter(|_| new.swarm != self.swarm),
                        $($kind: filter_entries(&new.$kind, |key, item| self.$kind.get(key) != Some(item)),)+
                    },
                    removed: Assignments {
                        swarm: self.swarm.clone().filter(|_| new.swarm.is_none()).map(|_| SwarmAssignment::default()),
                        $($kind: filter_entries(&self.$kind, |key, _| !new.$kind.contains_key(key))
                            .into_keys()
                            .map(|key| (key, <$item>::default()))
                            .collect(),)+
                    },
                    encoded: EncodedChanges::default(),
                }
            }

            /// Applies changes that were decoded, or made by [`Assignments::changes_to`].
            pub fn apply(&mut self, changes: &AssignmentChanges) {
                let AssignmentChanges { put, removed, encoded } = changes;
                assert_eq!(*encoded, EncodedChanges::default(), "only a sender has encoded items");
                self.swarm = self.swarm.take().filter(|_| removed.swarm.is_none());
                $(for key in removed.$kind.keys() {
                    self.$kind.remove(key);
                })+
                self.extend([put.clone()]);
            }
        }

        impl Extend<Assignments> for Assignments {
            /// Merges other sets into this one. If two assignments have the same key, the last one wins.
            fn extend<T: IntoIterator<Item = Assignments>>(&mut self, others: T) {
                for other in others {
                    self.swarm = other.swarm.or(self.swarm.take());
                    $(self.$kind.extend(other.$kind);)+
                }
            }
        }
    };
}

items! {
    /// All nodes, this one included.
    peers: NodeId => PeerAssignment = "2", |peer| peer.node_id.clone();
    /// All services with ports published through the mesh.
    published: ServiceId => PublishedServiceAssignment = "3", |service| service.service_id.clone();
    floating_ips: FloatingIpId => FloatingIpAssignment = "4", |address| address.id.clone();
    /// Networks that this node hosts.
    networks: NetworkId => NetworkAssignment = "5", |network| network.network_id.clone();
    /// Services on a network that this node hosts.
    services: String => ServiceAssignment = "6",
        |service| format!("{}/{}", service.network_id, service.service_id);
    /// Tasks and attachments of all nodes on a network that this node hosts.
    endpoints: String => EndpointAssignment = "7",
        |endpoint| format!("{}/{}", endpoint.network_id, endpoint.id);
    /// This node's tasks that have not ended.
    tasks: TaskId => TaskAssignment = "8", |task| task.id.clone();
    /// This node's tasks that have ended and are still in the swarm's history.
    ended: TaskId => EndedTaskAssignment = "9", |task| task.task_id.clone();
    /// The network attachments of this node's standalone containers.
    attachments: AttachmentId => AttachmentAssignment = "10", |attachment| attachment.id.clone();
    /// Secrets and configs that this node's tasks use.
    secrets_and_configs: String => SecretOrConfigAssignment = "11",
        |object| secret_or_config_key(object.kind(), &object.id);
    /// The swarm's gateway. Only nodes that run a gateway task get this field, `exposed`, `certificates` and
    /// `challenges`.
    gateways: ServiceId => GatewayAssignment = "12", |gateway| gateway.service_id.clone();
    /// Services with labels that the gateway reads.
    exposed: ServiceId => ExposedServiceAssignment = "13", |service| service.service_id.clone();
    certificates: SecretOrConfigId => CertificateAssignment = "14", |certificate| certificate.id.clone();
    challenges: SecretOrConfigId => ChallengeAssignment = "15", |challenge| challenge.id.clone();
    /// DNS zones for clients outside of the swarm.
    zones: String => ZoneAssignment = "16", |zone| zone.name.clone();
    /// Services that have names in the DNS zones. Empty while there is no zone.
    named: ServiceId => ServiceDnsAssignment = "17", |service| service.service_id.clone();
    /// The published ports with an allow list. Empty while the swarm has no network policy.
    restricted_ports: ServiceId => RestrictedPortsAssignment = "22", |service| service.service_id.clone();
    /// The deny list of published ports.
    deny_list: String => DenyShard = "26", |shard| shard.id.clone();
    /// The proxies in front of the gateway. Empty while `deny_list` is empty.
    trusted_proxies: String => TrustedProxyAssignment = "27", |proxy| proxy.network.to_string();
    /// Moves of volumes from or to this node.
    moves: MoveId => MoveAssignment = "30", |volume_move| volume_move.id.clone();
    /// The backups, restores and other volume jobs that this node should run now.
    volume_jobs: VolumeJobId => VolumeJobAssignment = "31", |assignment| assignment.job.id.clone();
    /// The backup repository (at most one). A node gets it only while it has `volume_jobs` or a volume to
    /// restore, and never writes it to disk.
    repositories: String => RepositoryAssignment = "33", |repository| repository.location.clone();
    /// The volume replications in which this node is the source or the standby.
    replications: ReplicationId => ReplicationAssignment = "34", |replication| replication.id.clone();
    /// The volume leases for which this node is the holder or a witness.
    leases: LeaseId => LeaseAssignment = "35", |lease| lease.terms.id.clone();
    /// The volumes on this node, by name.
    volumes: String => VolumeAssignment = "36", |volume| volume.expected.name.clone();
    /// The pending request for a volume scan (at most one).
    volume_scans: String => VolumeScanAssignment = "37", |scan| scan.index.to_string();
    /// The images of which this node should have a spare copy. It never writes them to disk.
    spare_images: String => SpareImageAssignment = "38", |spare| spare.image.clone();
}

/// The changes that turn one set into another.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AssignmentChanges {
    /// The new and changed assignments (protobuf tag 1).
    pub put: Assignments,
    /// The removed assignments (protobuf tag 2). Only the keys matter, and the values are empty.
    pub removed: Assignments,
    /// Additional entries for `put` and `removed` that are already encoded. Only the sender uses this field.
    /// The receiver decodes these entries into `put` and `removed`.
    pub encoded: EncodedChanges,
}

impl AssignmentChanges {
    pub fn is_empty(&self) -> bool {
        self.fields()
            .iter()
            .all(|(_, assignments, encoded)| assignments.is_none() && encoded.is_empty())
    }

    /// Returns one tuple for `put` and one for `removed`: the protobuf tag, the set, and its pre-encoded
    /// entries. An empty set is returned as `None`, so that it is not encoded. Encoding even an empty set is
    /// slow, because prost builds a default value of every assignment type.
    fn fields(&self) -> [(u32, Option<&Assignments>, &[u8]); 2] {
        [
            (1, &self.put, &self.encoded.put),
            (2, &self.removed, &self.encoded.removed),
        ]
        .map(|(tag, assignments, encoded)| {
            (
                tag,
                (!assignments.is_empty()).then_some(assignments),
                &encoded[..],
            )
        })
    }
}

impl Message for AssignmentChanges {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        for (tag, assignments, encoded) in self.fields() {
            encoding::encode_key(tag, WireType::LengthDelimited, buf);
            encoding::encode_varint(
                (assignments.map_or(0, Assignments::encoded_len) + encoded.len()) as u64,
                buf,
            );
            if let Some(assignments) = assignments {
                assignments.encode_raw(buf);
            }
            buf.put_slice(encoded);
        }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            1 => encoding::message::merge(wire_type, &mut self.put, buf, context),
            2 => encoding::message::merge(wire_type, &mut self.removed, buf, context),
            _ => encoding::skip_field(wire_type, tag, buf, context),
        }
    }

    fn encoded_len(&self) -> usize {
        let lengths = self.fields().map(|(tag, assignments, encoded)| {
            let len = assignments.map_or(0, Assignments::encoded_len) + encoded.len();
            encoding::key_len(tag) + encoding::encoded_len_varint(len as u64) + len
        });
        lengths.iter().sum()
    }

    fn clear(&mut self) {
        *self = AssignmentChanges::default();
    }
}

impl EncodedAssignment {
    /// Encodes an assignment. Must not be used for [`SwarmAssignment`], which is not stored in a map.
    pub fn new(assignment: impl Assignment) -> EncodedAssignment {
        EncodedAssignment(Assignments::single(assignment).encode_to_vec().into())
    }
}

impl Assignment for SwarmAssignment {
    fn insert_into(self, assignments: &mut Assignments) {
        assignments.swarm = Some(self);
    }
}

impl Assignments {
    /// Creates a set with a single assignment.
    pub fn single(assignment: impl Assignment) -> Assignments {
        let mut assignments = Assignments::default();
        assignments.put(assignment);
        assignments
    }

    /// Returns a set with only the peers, without their WireGuard keys.
    pub fn cached_peers(&self) -> Assignments {
        let mut peers = self.peers.clone();
        peers.values_mut().for_each(|peer| peer.tunnel_keys.clear());
        Assignments {
            peers,
            ..Assignments::default()
        }
    }

    /// Returns the addresses of all peers, and the floating IPs.
    pub fn host_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let nodes = self.peers.values().flat_map(|peer| peer.addresses());
        nodes.chain(self.floating_ips.values().map(|floating| floating.address.ip()))
    }

    /// Inserts an assignment, replacing any with the same key.
    pub fn put(&mut self, assignment: impl Assignment) {
        assignment.insert_into(self);
    }
}

impl FromIterator<Assignments> for Assignments {
    fn from_iter<T: IntoIterator<Item = Assignments>>(sets: T) -> Assignments {
        let mut assignments = Assignments::default();
        assignments.extend(sets);
        assignments
    }
}

fn filter_entries<K: Ord + Clone, T: Clone>(
    entries: &BTreeMap<K, T>,
    predicate: impl Fn(&K, &T) -> bool,
) -> BTreeMap<K, T> {
    let chosen = entries.iter().filter(|(key, value)| predicate(key, value));
    chosen.map(|(key, value)| (key.clone(), value.clone())).collect()
}
