//! The node agent: brings this node into the state that its assignments describe. Containers: `reconciler.rs`; overlay networks
//! and published ports: `network.rs`; `docker swarm` commands: `daemon.rs`; the `skep` command: `cli.rs`.
//!
//! In reading order:
//! - [`agent`], [`cli`]: the two halves of the command: the node agent, and what asks it.
//! - [`config`]: the settings of `skep agent` in `/etc/skep/skep.toml`.
//! - [`core`]: pure functions: plan, names, a task's files.
//! - [`io`]: the outside world: Docker Engine, files.
//! - [`daemon`]: this node as its Docker API sees it: init, join, leave, plain containers on overlays.
//! - [`doctor`]: looks for what is wrong with this node.
//! - [`member`]: the tasks that run while the node is in a swarm, and which channel each reads and writes.
//! - [`session`]: assignments in, reports out.
//! - [`finder`]: new addresses of managers.
//! - [`storage`]: keeps the assignments on disk.
//! - [`reconciler`]: observe, plan, execute, report.
//! - [`network`]: the node's network: Docker driver, links, firewall, data plane tables, DNS.
//! - [`gateway`]: what the HTTP gateway of this node gets and hears.
//! - [`certificates`]: orders the gateway's certificates while this node leads the swarm.
//! - [`alerts`]: tells a server of the user's what is wrong, while this node leads the swarm.
//! - [`leading`]: runs what only the leader does.
//! - [`docker_socket`]: lets plain `docker` commands reach Skep.
//! - [`shutdown`]: what happens when the host goes down.
//! - [`measure`]: CPU, memory and traffic of this node and its tasks.
//! - [`metrics`]: the same and more for Prometheus.
//! - [`ui`]: serves the live page.
//! - [`logging`]: what the agent itself logs.
//! - [`logs`]: logs of this node's containers, for managers elsewhere.
//! - [`ingress`]: addresses that belong to the swarm: what holding one means on this node.

#[macro_use]
pub mod say;

pub mod agent;
pub mod alerts;
pub mod certificates;
pub mod cli;
pub mod common;
pub mod config;
pub mod core;
pub mod daemon;
pub mod docker_socket;
pub mod doctor;
pub mod finder;
pub mod gateway;
pub mod ingress;
pub mod io;
pub mod leading;
pub mod logging;
pub mod logs;
pub mod measure;
pub mod member;
pub mod metrics;
pub mod network;
pub mod reconciler;
pub mod session;
pub mod shutdown;
pub mod storage;
pub mod ui;
pub mod visits;
