//! Lists the comparisons of `bench net` and their goals. Skep is compared with Swarm's overlay network, the
//! kernel's bridge and docker-proxy. See `workload.rs` for the kinds of traffic, and
//! `optional.rs` for the comparisons that only some kernels can run.

use anyhow::Result;

use super::nic::Nic;
use super::overlay::UNENCRYPTED;
use super::runner::NetworkPath;
use super::service::{FAR_VIP, NEAR_VIP};
use super::testbed::Testbed;
use super::workload::{
    CONNECTS, DATAGRAMS, DNS_QUERIES, REQUESTS, STREAM, STREAM_4, STREAM_16, Workload, one_thread,
};
use crate::bench::goal::Bound;

/// The candidate without containers or tunnels. It is the ceiling for the others.
pub const BARE: &str = "bare";
const DIRECT: &str = "Skep without encapsulation";

/// A named participant in a comparison.
pub struct Candidate {
    pub name: &'static str,
    pub path: fn(&Testbed) -> Result<NetworkPath>,
    /// Whether `skep flows` runs during the measurement.
    pub is_watched: bool,
}

pub const fn candidate(name: &'static str, path: fn(&Testbed) -> Result<NetworkPath>) -> Candidate {
    Candidate {
        name,
        path,
        is_watched: false,
    }
}

const fn watched(path: fn(&Testbed) -> Result<NetworkPath>) -> Candidate {
    Candidate {
        name: "watched",
        path,
        is_watched: true,
    }
}

/// The bound on the ratio of one metric.
pub struct Goal {
    pub workload: &'static str,
    pub unit: &'static str,
    /// Overrides the comparison's reference candidate.
    pub reference: Option<&'static str>,
    pub bound: Bound,
}

/// Candidates that run the same workloads in turn. The goals apply to the ratio of `subject` to `reference`.
pub struct Comparison {
    pub name: &'static str,
    pub workloads: &'static [Workload],
    pub candidates: &'static [Candidate],
    pub subject: &'static str,
    pub reference: &'static str,
    pub goals: &'static [Goal],
    /// The NIC of the nodes and the client, if it lacks an offload.
    pub nic: Option<Nic>,
}

impl Comparison {
    /// The number of measurements in one round.
    pub fn runs(&self) -> usize {
        self.workloads.len() * self.candidates.len()
    }

    pub fn goal(&self, workload: &str, unit: &str) -> Option<&'static Goal> {
        self.goals
            .iter()
            .find(|goal| goal.workload == workload && goal.unit == unit)
    }
}

pub const fn goal(workload: &'static str, unit: &'static str, bound: Bound) -> Goal {
    Goal {
        workload,
        unit,
        reference: None,
        bound,
    }
}

const ALL_WORKLOADS: &[Workload] = &[REQUESTS, CONNECTS, DATAGRAMS, STREAM, STREAM_4, STREAM_16];

// A goal against other software is about a tenth below the worst result so far, so a miss is a regression.
const SAME_NODE_GOALS: &[Goal] = &[goal("stream", "Gbit/s", Bound::AtLeast(0.9))];

const CROSS_NODE_GOALS: &[Goal] = &[
    goal("requests", "1/s", Bound::AtLeast(1.0)),
    goal("requests", "p50 us", Bound::AtMost(0.97)),
    goal("connects", "1/s", Bound::AtLeast(1.3)),
    goal("connects", "p50 us", Bound::AtMost(0.82)),
    goal("datagrams", "1/s", Bound::AtLeast(1.5)),
    goal("stream", "Gbit/s", Bound::AtLeast(1.0)),
    goal("stream", "CPU s/GB", Bound::AtMost(1.0)),
    goal("4 streams", "Gbit/s", Bound::AtLeast(1.0)),
    goal("16 streams", "Gbit/s", Bound::AtLeast(1.0)),
];

const CROSS_NODE_CANDIDATES: &[Candidate] = &[
    candidate(BARE, |testbed| Ok(testbed.baseline()?.direct_cross_node())),
    candidate("bridge", |testbed| Ok(testbed.baseline()?.bridge_cross_node())),
    candidate("Docker Swarm", |testbed| testbed.swarm()?.cross_node(UNENCRYPTED)),
    candidate("Skep", |testbed| testbed.skep.cross_node(UNENCRYPTED)),
    candidate("encrypted", Testbed::skep_encrypted),
];

const OVERLAY_CPU_WORKLOADS: &[Workload] = &[
    one_thread::REQUESTS,
    one_thread::CONNECTS,
    one_thread::DATAGRAMS,
    one_thread::STREAM,
];

/// Omits the last candidate, whose nodes take time to start.
const VXLAN_CPU_CANDIDATES: &[Candidate] = OVERLAY_CPU_CANDIDATES.split_at(3).0;

const OVERLAY_CPU_CANDIDATES: &[Candidate] = &[
    candidate(BARE, |testbed| Ok(testbed.baseline()?.direct_cross_node())),
    candidate("Docker Swarm", |testbed| testbed.swarm()?.cross_node(UNENCRYPTED)),
    candidate("Skep", |testbed| testbed.skep.cross_node(UNENCRYPTED)),
    candidate(DIRECT, |testbed| testbed.skep_direct()?.cross_node(UNENCRYPTED)),
];

const OVERLAY_CPU_GOALS: &[Goal] = &[
    goal("requests", "1/CPU s", Bound::AtLeast(1.4)),
    goal("connects", "1/CPU s", Bound::AtLeast(1.45)),
    goal("datagrams", "1/CPU s", Bound::AtLeast(1.6)),
    goal("stream", "Gbit/CPU s", Bound::AtLeast(1.1)),
];

const DIRECT_CPU_GOALS: &[Goal] = &[
    goal("requests", "1/CPU s", Bound::AtLeast(1.55)),
    goal("connects", "1/CPU s", Bound::AtLeast(1.65)),
    goal("datagrams", "1/CPU s", Bound::AtLeast(1.65)),
    goal("stream", "Gbit/CPU s", Bound::AtLeast(1.3)),
];

const NO_TUNNEL_TSO_GOALS: &[Goal] = &[goal("stream", "Gbit/CPU s", Bound::AtLeast(4.0))];

/// Both meshes cross two nodes, and `docker run -p` crosses one.
const MESH_CPU_CANDIDATES: &[Candidate] = &[
    candidate(BARE, |testbed| Ok(testbed.baseline()?.direct_cross_node())),
    candidate("docker -p", |testbed| testbed.swarm()?.published_by_docker()),
    candidate("Swarm's mesh", Testbed::swarm_mesh),
    candidate("Skep", |testbed| testbed.skep.published_remote()),
    candidate(DIRECT, Testbed::direct_mesh),
];

const MESH_CPU_GOALS: &[Goal] = &[
    goal("requests", "1/CPU s", Bound::AtLeast(0.87)),
    goal("connects", "1/CPU s", Bound::AtLeast(0.87)),
    goal("stream", "Gbit/CPU s", Bound::AtLeast(0.87)),
    goal("download", "Gbit/CPU s", Bound::AtLeast(0.87)),
];

const VIP_GOALS: &[Goal] = &[
    goal("requests", "p50 us", Bound::AtMost(1.05)),
    goal("connects", "p50 us", Bound::AtMost(1.05)),
];

const POLICY_GOALS: &[Goal] = &[goal("stream", "Gbit/s", Bound::AtLeast(0.98))];

const DOCKER_PROXY_GOALS: &[Goal] = &[goal("connects", "1/s", Bound::AtLeast(2.0))];

/// Debugging with `skep flows` must not make a problem worse.
const WATCHED_GOALS: &[Goal] = &[
    goal("requests", "1/s", Bound::AtLeast(0.98)),
    goal("connects", "1/s", Bound::AtLeast(0.98)),
    goal("datagrams", "1/s", Bound::AtLeast(0.98)),
    goal("stream", "Gbit/s", Bound::AtLeast(0.98)),
    goal("stream", "CPU s/GB", Bound::AtMost(1.02)),
];

const DNS_GOALS: &[Goal] = &[
    goal("questions", "1/s", Bound::AtLeast(0.8)),
    Goal {
        workload: "questions",
        unit: "p99 us",
        reference: Some("Docker Swarm"),
        bound: Bound::AtMost(0.5),
    },
];

pub const ALL: &[Comparison] = &[
    Comparison {
        name: "work per CPU second, overlay",
        workloads: OVERLAY_CPU_WORKLOADS,
        candidates: VXLAN_CPU_CANDIDATES,
        subject: "Skep",
        reference: "Docker Swarm",
        goals: OVERLAY_CPU_GOALS,
        nic: None,
    },
    Comparison {
        name: "work per CPU second, without encapsulation",
        workloads: OVERLAY_CPU_WORKLOADS,
        candidates: OVERLAY_CPU_CANDIDATES,
        subject: DIRECT,
        reference: "Docker Swarm",
        goals: DIRECT_CPU_GOALS,
        nic: None,
    },
    Comparison {
        name: "work per CPU second, without tunnel TSO",
        workloads: &[one_thread::STREAM],
        candidates: OVERLAY_CPU_CANDIDATES,
        subject: DIRECT,
        reference: "Docker Swarm",
        goals: NO_TUNNEL_TSO_GOALS,
        nic: Some(Nic::WithoutTunnelTso),
    },
    Comparison {
        name: "work per CPU second, MTU 9000 without tunnel TSO",
        workloads: &[one_thread::STREAM],
        candidates: &[
            candidate("Docker Swarm", |testbed| testbed.swarm()?.cross_node(UNENCRYPTED)),
            candidate("Skep", Testbed::with_jumbo_frames),
        ],
        subject: "Skep",
        reference: "Docker Swarm",
        goals: &[],
        nic: Some(Nic::WithoutTunnelTso),
    },
    Comparison {
        name: "work per CPU second, mesh",
        workloads: &[
            one_thread::REQUESTS,
            one_thread::CONNECTS,
            one_thread::STREAM,
            one_thread::DOWNLOAD,
        ],
        candidates: MESH_CPU_CANDIDATES,
        subject: DIRECT,
        reference: "docker -p",
        goals: MESH_CPU_GOALS,
        nic: None,
    },
    Comparison {
        name: "work per CPU second, mesh without tunnel TSO",
        workloads: &[one_thread::DOWNLOAD],
        candidates: MESH_CPU_CANDIDATES,
        subject: DIRECT,
        reference: "docker -p",
        goals: MESH_CPU_GOALS,
        nic: Some(Nic::WithoutTunnelTso),
    },
    Comparison {
        name: "work per CPU second, host firewall",
        workloads: OVERLAY_CPU_WORKLOADS,
        candidates: &[
            candidate("no rules", |testbed| testbed.skep.published_remote()),
            candidate("with a rule", Testbed::mesh_with_rule),
        ],
        subject: "with a rule",
        reference: "no rules",
        goals: &[],
        nic: None,
    },
    Comparison {
        name: "across nodes",
        workloads: ALL_WORKLOADS,
        candidates: CROSS_NODE_CANDIDATES,
        subject: "Skep",
        reference: "Docker Swarm",
        goals: CROSS_NODE_GOALS,
        nic: None,
    },
    Comparison {
        name: "across nodes, without offloads",
        workloads: &[STREAM, STREAM_4, STREAM_16],
        candidates: CROSS_NODE_CANDIDATES,
        subject: "Skep",
        reference: "Docker Swarm",
        goals: CROSS_NODE_GOALS,
        nic: Some(Nic::WithoutTso),
    },
    Comparison {
        name: "on one node",
        workloads: ALL_WORKLOADS,
        candidates: &[
            candidate(BARE, |testbed| Ok(testbed.baseline()?.direct())),
            candidate("bridge", |testbed| Ok(testbed.baseline()?.bridge())),
            candidate("Docker Swarm", |testbed| testbed.swarm()?.same_node()),
            candidate("Skep", |testbed| testbed.skep.same_node()),
        ],
        subject: "Skep",
        reference: "bridge",
        goals: SAME_NODE_GOALS,
        nic: None,
    },
    Comparison {
        name: "VIP across nodes",
        workloads: &[REQUESTS, CONNECTS, STREAM],
        candidates: &[
            candidate("direct", |testbed| testbed.skep.cross_node(UNENCRYPTED)),
            candidate("vip", |testbed| testbed.skep.by_vip(FAR_VIP)),
        ],
        subject: "vip",
        reference: "direct",
        goals: VIP_GOALS,
        nic: None,
    },
    Comparison {
        name: "VIP on one node",
        workloads: &[REQUESTS, CONNECTS, STREAM],
        candidates: &[
            candidate("direct", |testbed| testbed.skep.same_node()),
            candidate("vip", |testbed| testbed.skep.by_vip(NEAR_VIP)),
        ],
        subject: "vip",
        reference: "direct",
        goals: VIP_GOALS,
        nic: None,
    },
    Comparison {
        name: "network policy",
        workloads: &[REQUESTS, CONNECTS, DATAGRAMS, STREAM],
        candidates: &[
            candidate("no rules", |testbed| testbed.skep.cross_node(UNENCRYPTED)),
            candidate("1,000 rules", |testbed| testbed.skep.cross_node_with_rules()),
        ],
        subject: "1,000 rules",
        reference: "no rules",
        goals: POLICY_GOALS,
        nic: None,
    },
    Comparison {
        name: "published port",
        workloads: &[CONNECTS, REQUESTS, STREAM],
        candidates: &[
            candidate("docker -p", |testbed| testbed.swarm()?.published_by_docker()),
            candidate("Swarm's mesh", Testbed::swarm_mesh),
            candidate("with task", |testbed| testbed.skep.published_local()),
            candidate("elsewhere", |testbed| testbed.skep.published_remote()),
        ],
        subject: "elsewhere",
        reference: "Swarm's mesh",
        goals: &[],
        nic: None,
    },
    Comparison {
        name: "published port, docker-proxy",
        workloads: &[CONNECTS, REQUESTS, STREAM],
        candidates: &[
            candidate("docker-proxy", |testbed| {
                testbed.swarm()?.published_docker_proxy()
            }),
            candidate("elsewhere", |testbed| testbed.skep.published_remote()),
        ],
        subject: "elsewhere",
        reference: "docker-proxy",
        goals: DOCKER_PROXY_GOALS,
        nic: None,
    },
    Comparison {
        name: "watched, between containers",
        workloads: &[REQUESTS, DATAGRAMS, STREAM],
        candidates: &[
            candidate("unwatched", |testbed| testbed.skep.cross_node(UNENCRYPTED)),
            watched(|testbed| testbed.skep.cross_node(UNENCRYPTED)),
        ],
        subject: "watched",
        reference: "unwatched",
        goals: WATCHED_GOALS,
        nic: None,
    },
    Comparison {
        name: "watched, from outside",
        workloads: &[CONNECTS, REQUESTS, STREAM],
        candidates: &[
            candidate("unwatched", |testbed| testbed.skep.published_local()),
            watched(|testbed| testbed.skep.published_local()),
        ],
        subject: "watched",
        reference: "unwatched",
        goals: WATCHED_GOALS,
        nic: None,
    },
    Comparison {
        name: "names",
        workloads: &[DNS_QUERIES],
        candidates: &[
            candidate("echo", |testbed| testbed.skep.echo()),
            candidate("Docker Swarm", |testbed| testbed.swarm()?.dns()),
            candidate("Skep", |testbed| testbed.skep.dns()),
        ],
        subject: "Skep",
        reference: "echo",
        goals: DNS_GOALS,
        nic: None,
    },
];
