//! Lists the comparisons of `bench net` and their goals. Skep is compared with Swarm's overlay network, the
//! kernel's bridge, wireguard-go and docker-proxy. See `workload.rs` for the kinds of traffic.

use std::cell::OnceCell;
use std::path::PathBuf;

use anyhow::Result;

use super::baseline::Baseline;
use super::overlay::{ENCRYPTED, Overlay, UNENCRYPTED};
use super::runner::{NetworkPath, Testbox};
use super::workload::{CONNECTS, DATAGRAMS, DNS_QUERIES, REQUESTS, STREAM, STREAM_4, STREAM_16, Workload};
use crate::bench::goal::Bound;
use crate::step;

/// All setups under test, which run side by side on the machine. The baselines are created when a comparison
/// first needs them.
pub struct Testbed {
    testbox: Testbox,
    baseline: OnceCell<Baseline>,
    swarm: OnceCell<Overlay>,
    pub skep: Overlay,
}

impl Testbed {
    pub fn new(binary: PathBuf, testbox: &Testbox) -> Result<Self> {
        Ok(Self {
            testbox: testbox.clone(),
            baseline: OnceCell::new(),
            swarm: OnceCell::new(),
            skep: step::timed("start two nodes of Skep", || Overlay::skep(binary, testbox))?,
        })
    }

    fn baseline(&self) -> Result<&Baseline> {
        let what = "set up the direct link, and the kernel's bridge and VXLAN";
        get_or_try_init(&self.baseline, what, || Baseline::build(self.testbox.clone()))
    }

    fn swarm(&self) -> Result<&Overlay> {
        get_or_try_init(&self.swarm, "start two nodes of Docker Swarm", || {
            Overlay::swarm(&self.testbox)
        })
    }

    /// See [`skep_tests::network::force_segmentation`].
    pub fn force_segmentation(&self, is_forced: bool) -> Result<()> {
        self.baseline
            .get()
            .map_or(Ok(()), |plain| plain.force_segmentation(is_forced))?;
        self.swarm
            .get()
            .map_or(Ok(()), |swarm| swarm.force_segmentation(is_forced))?;
        self.skep.force_segmentation(is_forced)
    }
}

fn get_or_try_init<'a, T>(
    cell: &'a OnceCell<T>,
    what: &str,
    make: impl FnOnce() -> Result<T>,
) -> Result<&'a T> {
    match cell.get() {
        Some(value) => Ok(value),
        None => {
            let value = step::timed(what, make)?;
            Ok(cell.get_or_init(|| value))
        }
    }
}

/// A named participant in a comparison.
pub struct Candidate {
    pub name: &'static str,
    pub path: fn(&Testbed) -> Result<NetworkPath>,
    /// Whether `skep flows` runs during the measurement.
    pub is_watched: bool,
}

const fn candidate(name: &'static str, path: fn(&Testbed) -> Result<NetworkPath>) -> Candidate {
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
    /// Whether traffic between nodes is segmented into single packets. See `force_segmentation`.
    pub segmented: bool,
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

const fn goal(workload: &'static str, unit: &'static str, bound: Bound) -> Goal {
    Goal {
        workload,
        unit,
        reference: None,
        bound,
    }
}

const ALL_WORKLOADS: &[Workload] = &[REQUESTS, CONNECTS, DATAGRAMS, STREAM, STREAM_4, STREAM_16];

const SAME_NODE_GOALS: &[Goal] = &[
    goal("requests", "p50 us", Bound::AtMost(0.8)),
    goal("stream", "Gbit/s", Bound::AtLeast(1.0)),
];

const CROSS_NODE_GOALS: &[Goal] = &[
    goal("requests", "1/s", Bound::AtLeast(1.4)),
    goal("requests", "p50 us", Bound::AtMost(0.8)),
    goal("connects", "1/s", Bound::AtLeast(1.5)),
    goal("connects", "p50 us", Bound::AtMost(0.82)),
    goal("datagrams", "1/s", Bound::AtLeast(1.5)),
    goal("stream", "Gbit/s", Bound::AtLeast(1.3)),
    goal("stream", "CPU s/GB", Bound::AtMost(0.85)),
    goal("4 streams", "Gbit/s", Bound::AtLeast(1.3)),
    goal("16 streams", "Gbit/s", Bound::AtLeast(1.3)),
];

const CROSS_NODE_CANDIDATES: &[Candidate] = &[
    candidate("bare", |testbed| Ok(testbed.baseline()?.direct_cross_node())),
    candidate("bridge", |testbed| Ok(testbed.baseline()?.bridge_cross_node())),
    candidate("Docker Swarm", |testbed| testbed.swarm()?.cross_node(UNENCRYPTED)),
    candidate("Skep", |testbed| testbed.skep.cross_node(UNENCRYPTED)),
    candidate("encrypted", |testbed| testbed.skep.cross_node(ENCRYPTED)),
];

const TUNNEL_GOALS: &[Goal] = &[
    goal("datagrams", "1/s", Bound::AtLeast(1.0)),
    goal("stream", "Gbit/s", Bound::AtLeast(1.0)),
    goal("4 streams", "Gbit/s", Bound::AtLeast(1.0)),
];

const VIP_GOALS: &[Goal] = &[
    goal("requests", "p50 us", Bound::AtMost(1.05)),
    goal("connects", "p50 us", Bound::AtMost(1.05)),
];

const POLICY_GOALS: &[Goal] = &[goal("stream", "Gbit/s", Bound::AtLeast(0.98))];

const PUBLISHED_PORT_GOALS: &[Goal] = &[goal("connects", "1/s", Bound::AtLeast(2.0))];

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
        name: "across nodes",
        workloads: ALL_WORKLOADS,
        candidates: CROSS_NODE_CANDIDATES,
        subject: "Skep",
        reference: "Docker Swarm",
        goals: CROSS_NODE_GOALS,
        segmented: false,
    },
    Comparison {
        name: "across nodes, without offloads",
        workloads: &[STREAM, STREAM_4, STREAM_16],
        candidates: CROSS_NODE_CANDIDATES,
        subject: "Skep",
        reference: "Docker Swarm",
        goals: CROSS_NODE_GOALS,
        segmented: true,
    },
    Comparison {
        name: "on one node",
        workloads: ALL_WORKLOADS,
        candidates: &[
            candidate("bare", |testbed| Ok(testbed.baseline()?.direct())),
            candidate("bridge", |testbed| Ok(testbed.baseline()?.bridge())),
            candidate("Docker Swarm", |testbed| testbed.swarm()?.same_node()),
            candidate("Skep", |testbed| testbed.skep.same_node()),
        ],
        subject: "Skep",
        reference: "bridge",
        goals: SAME_NODE_GOALS,
        segmented: false,
    },
    Comparison {
        name: "WireGuard in user space",
        workloads: &[REQUESTS, DATAGRAMS, STREAM, STREAM_4],
        candidates: &[
            candidate("wireguard-go", |testbed| testbed.skep.wireguard_go()),
            candidate("skep tunnel", |testbed| testbed.skep.tunnel()),
        ],
        subject: "skep tunnel",
        reference: "wireguard-go",
        goals: TUNNEL_GOALS,
        segmented: false,
    },
    Comparison {
        name: "VIP across nodes",
        workloads: &[REQUESTS, CONNECTS, STREAM],
        candidates: &[
            candidate("direct", |testbed| testbed.skep.cross_node(UNENCRYPTED)),
            candidate("vip", |testbed| testbed.skep.by_vip("far-vip")),
        ],
        subject: "vip",
        reference: "direct",
        goals: VIP_GOALS,
        segmented: false,
    },
    Comparison {
        name: "VIP on one node",
        workloads: &[REQUESTS, CONNECTS, STREAM],
        candidates: &[
            candidate("direct", |testbed| testbed.skep.same_node()),
            candidate("vip", |testbed| testbed.skep.by_vip("near-vip")),
        ],
        subject: "vip",
        reference: "direct",
        goals: VIP_GOALS,
        segmented: false,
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
        segmented: false,
    },
    Comparison {
        name: "published port",
        workloads: &[CONNECTS, REQUESTS, STREAM],
        candidates: &[
            candidate("docker -p", |testbed| testbed.swarm()?.published_local()),
            candidate("with task", |testbed| testbed.skep.published_local()),
            candidate("elsewhere", |testbed| testbed.skep.published_remote()),
        ],
        subject: "elsewhere",
        reference: "docker -p",
        goals: PUBLISHED_PORT_GOALS,
        segmented: false,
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
        goals: PUBLISHED_PORT_GOALS,
        segmented: false,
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
        segmented: false,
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
        segmented: false,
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
        segmented: false,
    },
];
