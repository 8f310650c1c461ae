//! Lists the comparisons of `bench net` that only some kernels can run, and their goals.

use super::comparison::{Comparison, Goal, candidate, goal};
use super::kernel::Kernel;
use super::service::FAR_VIP;
use super::testbed::Testbed;
use super::workload::{CONNECTS, DATAGRAMS, REQUESTS, STREAM, STREAM_4, Workload, one_thread};
use crate::bench::goal::Bound;

pub struct Optional {
    pub runs_on: fn(&Kernel) -> bool,
    pub comparison: Comparison,
}

/// A stream without its CPU time. That figure would omit the kernel threads that encrypt for WireGuard.
const STREAM_RATE: Workload = Workload {
    metrics: STREAM_4.metrics,
    ..STREAM
};

const NOT_SLOWER: &[Goal] = &[
    goal("requests", "1/s", Bound::AtLeast(1.0)),
    goal("requests", "1/CPU s", Bound::AtLeast(1.0)),
    goal("connects", "1/s", Bound::AtLeast(1.0)),
    goal("connects", "1/CPU s", Bound::AtLeast(1.0)),
    goal("datagrams", "1/s", Bound::AtLeast(1.0)),
    goal("stream", "Gbit/s", Bound::AtLeast(1.0)),
    goal("stream", "Gbit/CPU s", Bound::AtLeast(1.0)),
    goal("download", "Gbit/CPU s", Bound::AtLeast(1.0)),
    goal("4 streams", "Gbit/s", Bound::AtLeast(1.0)),
];

const TUNNEL_GOALS: &[Goal] = &[
    goal("datagrams", "1/s", Bound::AtLeast(1.0)),
    // Without offloads, the tunnel reaches 1.7.
    goal("stream", "Gbit/s", Bound::AtLeast(8.0)),
    goal("4 streams", "Gbit/s", Bound::AtLeast(1.0)),
];

pub const ALL: &[Optional] = &[
    Optional {
        runs_on: |kernel| kernel.has_ipvs,
        comparison: Comparison {
            name: "IPVS, routing mesh",
            workloads: &[
                one_thread::REQUESTS,
                one_thread::CONNECTS,
                one_thread::STREAM,
                one_thread::DOWNLOAD,
            ],
            candidates: &[
                candidate("Docker Swarm", Testbed::swarm_mesh),
                candidate("Skep", |testbed| testbed.skep.published_remote()),
            ],
            subject: "Skep",
            reference: "Docker Swarm",
            goals: NOT_SLOWER,
            nic: None,
        },
    },
    Optional {
        runs_on: |kernel| kernel.has_ipvs,
        comparison: Comparison {
            name: "IPVS, virtual IP",
            workloads: &[REQUESTS, CONNECTS, STREAM],
            candidates: &[
                candidate("Docker Swarm", |testbed| testbed.swarm()?.by_vip(FAR_VIP)),
                candidate("Skep", |testbed| testbed.skep.by_vip(FAR_VIP)),
            ],
            subject: "Skep",
            reference: "Docker Swarm",
            goals: NOT_SLOWER,
            nic: None,
        },
    },
    Optional {
        runs_on: |kernel| kernel.has_esp,
        comparison: Comparison {
            name: "IPsec against WireGuard",
            workloads: &[REQUESTS, CONNECTS, DATAGRAMS, STREAM_RATE, STREAM_4],
            candidates: &[
                candidate("Docker Swarm", Testbed::swarm_encrypted),
                candidate("Skep", Testbed::skep_encrypted),
            ],
            subject: "Skep",
            reference: "Docker Swarm",
            goals: NOT_SLOWER,
            nic: None,
        },
    },
    Optional {
        runs_on: |kernel| kernel.has_wireguard,
        comparison: Comparison {
            name: "WireGuard in the kernel",
            workloads: &[REQUESTS, DATAGRAMS, STREAM_RATE, STREAM_4],
            candidates: &[
                candidate("wireguard-go", Testbed::wireguard_go),
                candidate("kernel", Testbed::tunnel),
            ],
            subject: "kernel",
            reference: "wireguard-go",
            goals: &[],
            nic: None,
        },
    },
    Optional {
        // The agent starts `skep tunnel` only there.
        runs_on: |kernel| !kernel.has_wireguard,
        comparison: Comparison {
            name: "WireGuard in user space",
            workloads: &[REQUESTS, DATAGRAMS, STREAM, STREAM_4],
            candidates: &[
                candidate("wireguard-go", Testbed::wireguard_go),
                candidate("skep tunnel", Testbed::tunnel),
            ],
            subject: "skep tunnel",
            reference: "wireguard-go",
            goals: TUNNEL_GOALS,
            nic: None,
        },
    },
];
