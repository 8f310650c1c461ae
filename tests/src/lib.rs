//! The test harness: clusters of nodes in network namespaces on one machine, for tests, demos and benchmarks.
//!
//! A cluster consists of a switch, a client and some nodes on one L2 segment. Each of them has its own
//! namespaces ([`namespaces`]).
//!
//! - [`cluster`] builds a cluster from [`node`], [`network`] and [`router`]. Each node runs dockerd, the
//!   agent and the docker CLI.
//! - [`machines`] provides real Debian machines with systemd, on the same kind of switch.
//! - [`suite`] runs tests that share one cluster. [`runs`] removes what a run leaves on the machine.
//! - [`swarm`] queries a swarm, [`http`] sends raw API requests, and [`command`] runs child processes with a
//!   deadline.
//! - [`health`] checks that `skep status` reports a fault, and that its advice works.
//! - [`volume_setups`] deploys ordinary stacks with volumes. [`baseline`] starts a swarm from the state of an
//!   earlier build.
//! - [`client`] sends requests from outside the swarm, and [`session`] measures long-lived and new
//!   connections.
//! - [`pause`] stops or starves a node's processes. [`small_disk`] gives an agent a disk that tests can fill.
//!   [`dead_plugin`] gives an Engine a volume plugin that does not respond.
//! - [`arp_watcher`] finds the nodes that answer ARP, [`sniffer`] looks for unencrypted traffic, and
//!   [`flows`] reads `skep flows`. [`switch_rules`] counts or drops frames on the switch.
//! - [`images`] builds the test images. [`testbox`] builds the static program that runs inside nodes and
//!   images.
//! - [`acme`], [`registry`], [`prometheus`] and [`webhook`] run the outside servers for certificates, images,
//!   metrics and alerts.
//! - [`tools`] installs third-party clients, and [`newest_nft`] provides Debian's newest `nft`. [`engine`]
//!   chooses the nodes' dockerd, and [`docker_nftables`] adds the rules of its nftables backend.
//!   [`systemd_resolved`] runs that server on a node. [`ipvs`] prepares nodes for Docker's routing mesh.
//!   [`programs`] finds installed and unpacked programs.

pub mod acme;
pub mod arp_watcher;
pub mod baseline;
pub mod client;
pub mod cluster;
pub mod command;
pub mod dead_plugin;
mod debian_testing;
pub mod docker_nftables;
pub mod engine;
pub mod flows;
pub mod health;
pub mod http;
pub mod images;
pub mod ipvs;
pub mod machines;
pub mod namespaces;
pub mod network;
pub mod newest_nft;
pub mod node;
pub mod pause;
pub mod programs;
pub mod prometheus;
pub mod registry;
pub mod router;
pub mod runs;
pub mod session;
pub mod small_disk;
pub mod sniffer;
pub mod suite;
pub mod swarm;
pub mod switch_rules;
pub mod systemd_resolved;
pub mod testbox;
pub mod tools;
pub mod volume_setups;
pub mod wait;
pub mod webhook;

pub use acme::AcmeServer;
pub use client::{Client, Reply, ServerInfo};
pub use cluster::{Cluster, ClusterFile};
pub use command::Output;
pub use engine::Engine;
pub use machines::{Machine, Machines};
pub use node::Node;
pub use session::{AvailabilityReport, ConnectReport, Session, SessionKind};
pub use wait::until;
pub use webhook::Webhook;

use std::path::{Path, PathBuf};

/// The checkout this library was built from.
pub fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap_or(Path::new("/"))
}

/// Where builds, cached images and logs go. A relative `CARGO_TARGET_DIR` starts at the [`workspace`].
pub fn target_dir() -> PathBuf {
    workspace().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}
