//! Lists the comparisons of `bench net` and their goals. Skep is compared with Swarm's overlay network, the kernel's bridge,
//! wireguard-go and docker-proxy. See `figures.rs` for the kinds of traffic.

use std::cell::OnceCell;
use std::path::PathBuf;

use anyhow::Result;

use super::figures::{CONNECTS, DATAGRAMS, QUESTIONS, REQUESTS, STREAM, STREAM_4, STREAM_16, Work};
use super::overlay::{OPEN, Overlay, SAFE};
use super::place::{Testbox, Way};
use super::plain::Plain;
use crate::bench::goal::Bound;
use crate::step;

/// All setups under test, which run side by side on the machine. The baselines are created when a comparison first needs them.
pub struct Places {
    testbox: Testbox,
    plain: OnceCell<Plain>,
    swarm: OnceCell<Overlay>,
    pub skep: Overlay,
}

impl Places {
    pub fn new(binary: PathBuf, testbox: &Testbox) -> Result<Self> {
        Ok(Self {
            testbox: testbox.clone(),
            plain: OnceCell::new(),
            swarm: OnceCell::new(),
            skep: step::timed("start two nodes of Skep", || Overlay::skep(binary, testbox))?,
        })
    }

    fn plain(&self) -> Result<&Plain> {
        let what = "set up the direct link, and the kernel's bridge and VXLAN";
        made(&self.plain, what, || Plain::build(self.testbox.clone()))
    }

    fn swarm(&self) -> Result<&Overlay> {
        made(&self.swarm, "start two nodes of Docker Swarm", || {
            Overlay::swarm(&self.testbox)
        })
    }

    /// See [`skep_tests::network::cut_bundles`].
    pub fn cut_bundles(&self, cut: bool) -> Result<()> {
        self.plain.get().map_or(Ok(()), |plain| plain.cut_bundles(cut))?;
        self.swarm.get().map_or(Ok(()), |swarm| swarm.cut_bundles(cut))?;
        self.skep.cut_bundles(cut)
    }
}

fn made<'a, T>(cell: &'a OnceCell<T>, what: &str, make: impl FnOnce() -> Result<T>) -> Result<&'a T> {
    match cell.get() {
        Some(made) => Ok(made),
        None => {
            let made = step::timed(what, make)?;
            Ok(cell.get_or_init(|| made))
        }
    }
}

/// A named participant in a comparison.
pub struct Side {
    pub name: &'static str,
    pub way: fn(&Places) -> Result<Way>,
    /// Whether `skep flows` runs during the measurement.
    pub is_watched: bool,
}

const fn side(name: &'static str, way: fn(&Places) -> Result<Way>) -> Side {
    Side {
        name,
        way,
        is_watched: false,
    }
}

const fn watched(way: fn(&Places) -> Result<Way>) -> Side {
    Side {
        name: "watched",
        way,
        is_watched: true,
    }
}

/// The bound on the ratio of one metric.
pub struct Goal {
    pub work: &'static str,
    pub unit: &'static str,
    /// Overrides the comparison's reference candidate.
    pub against: Option<&'static str>,
    pub bound: Bound,
}

/// Candidates that run the same workloads in turn. The goals apply to the ratio of `judged` to `against`.
pub struct Contest {
    pub name: &'static str,
    pub works: &'static [Work],
    pub sides: &'static [Side],
    pub judged: &'static str,
    pub against: &'static str,
    pub goals: &'static [Goal],
    /// Whether traffic between nodes is segmented into single packets. See `cut_bundles`.
    pub cut: bool,
}

impl Contest {
    /// The number of measurements in one round.
    pub fn runs(&self) -> usize {
        self.works.len() * self.sides.len()
    }

    pub fn goal(&self, work: &str, unit: &str) -> Option<&'static Goal> {
        self.goals
            .iter()
            .find(|goal| goal.work == work && goal.unit == unit)
    }
}

const fn goal(work: &'static str, unit: &'static str, bound: Bound) -> Goal {
    Goal {
        work,
        unit,
        against: None,
        bound,
    }
}

const ALL_WORKS: &[Work] = &[REQUESTS, CONNECTS, DATAGRAMS, STREAM, STREAM_4, STREAM_16];

const ON_ONE_NODE: &[Goal] = &[
    goal("requests", "p50 us", Bound::AtMost(0.8)),
    goal("stream", "Gbit/s", Bound::AtLeast(1.0)),
];

const ACROSS: &[Goal] = &[
    goal("requests", "p50 us", Bound::AtMost(0.8)),
    goal("connects", "p50 us", Bound::AtMost(0.82)),
    goal("datagrams", "1/s", Bound::AtLeast(1.4)),
    goal("stream", "Gbit/s", Bound::AtLeast(1.0)),
    goal("stream", "CPU s/GB", Bound::AtMost(0.85)),
    goal("4 streams", "Gbit/s", Bound::AtLeast(1.0)),
    goal("16 streams", "Gbit/s", Bound::AtLeast(1.0)),
];

const ACROSS_SIDES: &[Side] = &[
    side("bare", |places| Ok(places.plain()?.bare_across())),
    side("bridge", |places| Ok(places.plain()?.bridge_across())),
    side("swarm", |places| places.swarm()?.across(OPEN)),
    side("skep", |places| places.skep.across(OPEN)),
    side("encrypted", |places| places.skep.across(SAFE)),
];

const TUNNELS: &[Goal] = &[
    goal("datagrams", "1/s", Bound::AtLeast(1.0)),
    goal("stream", "Gbit/s", Bound::AtLeast(1.0)),
    goal("4 streams", "Gbit/s", Bound::AtLeast(1.0)),
];

const BY_VIP: &[Goal] = &[
    goal("requests", "p50 us", Bound::AtMost(1.05)),
    goal("connects", "p50 us", Bound::AtMost(1.05)),
];

const PUBLISHED: &[Goal] = &[goal("connects", "1/s", Bound::AtLeast(2.0))];

/// Debugging with `skep flows` must not make a problem worse.
const WATCHED: &[Goal] = &[
    goal("requests", "1/s", Bound::AtLeast(0.98)),
    goal("connects", "1/s", Bound::AtLeast(0.98)),
    goal("datagrams", "1/s", Bound::AtLeast(0.98)),
    goal("stream", "Gbit/s", Bound::AtLeast(0.98)),
    goal("stream", "CPU s/GB", Bound::AtMost(1.02)),
];

const NAMES: &[Goal] = &[
    goal("questions", "1/s", Bound::AtLeast(0.8)),
    Goal {
        work: "questions",
        unit: "p99 us",
        against: Some("swarm"),
        bound: Bound::AtMost(0.5),
    },
];

pub const ALL: &[Contest] = &[
    Contest {
        name: "across nodes",
        works: ALL_WORKS,
        sides: ACROSS_SIDES,
        judged: "skep",
        against: "swarm",
        goals: ACROSS,
        cut: false,
    },
    Contest {
        name: "across nodes, cut",
        works: &[STREAM, STREAM_4, STREAM_16],
        sides: ACROSS_SIDES,
        judged: "skep",
        against: "swarm",
        goals: ACROSS,
        cut: true,
    },
    Contest {
        name: "on one node",
        works: ALL_WORKS,
        sides: &[
            side("bare", |places| Ok(places.plain()?.bare())),
            side("bridge", |places| Ok(places.plain()?.bridge())),
            side("swarm", |places| places.swarm()?.on_one_node()),
            side("skep", |places| places.skep.on_one_node()),
        ],
        judged: "skep",
        against: "bridge",
        goals: ON_ONE_NODE,
        cut: false,
    },
    Contest {
        name: "WireGuard in user space",
        works: &[REQUESTS, DATAGRAMS, STREAM, STREAM_4],
        sides: &[
            side("wireguard-go", |places| places.skep.wireguard_go()),
            side("skep tunnel", |places| places.skep.tunnel()),
        ],
        judged: "skep tunnel",
        against: "wireguard-go",
        goals: TUNNELS,
        cut: false,
    },
    Contest {
        name: "VIP across nodes",
        works: &[REQUESTS, CONNECTS, STREAM],
        sides: &[
            side("direct", |places| places.skep.across(OPEN)),
            side("vip", |places| places.skep.by_vip("far-vip")),
        ],
        judged: "vip",
        against: "direct",
        goals: BY_VIP,
        cut: false,
    },
    Contest {
        name: "VIP on one node",
        works: &[REQUESTS, CONNECTS, STREAM],
        sides: &[
            side("direct", |places| places.skep.on_one_node()),
            side("vip", |places| places.skep.by_vip("near-vip")),
        ],
        judged: "vip",
        against: "direct",
        goals: BY_VIP,
        cut: false,
    },
    Contest {
        name: "published port",
        works: &[CONNECTS, REQUESTS, STREAM],
        sides: &[
            side("docker -p", |places| places.swarm()?.published_here()),
            side("with task", |places| places.skep.published_here()),
            side("elsewhere", |places| places.skep.published_elsewhere()),
        ],
        judged: "elsewhere",
        against: "docker -p",
        goals: PUBLISHED,
        cut: false,
    },
    Contest {
        name: "published port, docker-proxy",
        works: &[CONNECTS, REQUESTS, STREAM],
        sides: &[
            side("docker-proxy", |places| places.swarm()?.published_by_process()),
            side("elsewhere", |places| places.skep.published_elsewhere()),
        ],
        judged: "elsewhere",
        against: "docker-proxy",
        goals: PUBLISHED,
        cut: false,
    },
    Contest {
        name: "watched, between containers",
        works: &[REQUESTS, DATAGRAMS, STREAM],
        sides: &[
            side("unwatched", |places| places.skep.across(OPEN)),
            watched(|places| places.skep.across(OPEN)),
        ],
        judged: "watched",
        against: "unwatched",
        goals: WATCHED,
        cut: false,
    },
    Contest {
        name: "watched, from outside",
        works: &[CONNECTS, REQUESTS, STREAM],
        sides: &[
            side("unwatched", |places| places.skep.published_here()),
            watched(|places| places.skep.published_here()),
        ],
        judged: "watched",
        against: "unwatched",
        goals: WATCHED,
        cut: false,
    },
    Contest {
        name: "names",
        works: &[QUESTIONS],
        sides: &[
            side("echo", |places| places.skep.echo()),
            side("swarm", |places| places.swarm()?.names()),
            side("skep", |places| places.skep.names()),
        ],
        judged: "skep",
        against: "echo",
        goals: NAMES,
        cut: false,
    },
];
