//! The node agent, which brings this node into the state that its assignments describe. `reconciler.rs` runs containers, `network.rs`
//! handles overlay networks and published ports, `daemon.rs` serves `docker swarm` commands, and `cli.rs` is the `skep` command.
//!
//! From the leaves upward:
//! - [`options`], [`config`], [`logging`]: the settings of `skep agent`, its configuration file, and its log.
//! - [`core`]: pure functions: plan, names, a task's files, what the node says of itself.
//! - [`io`]: the outside world: Docker Engine, files. [`publish`]: writes to a channel only what is new.
//! - [`network`]: the node's network: Docker driver, links, firewall, data plane tables, DNS.
//! - [`ingress`]: holds the swarm's ingress addresses on this node.
//! - [`gateway`]: configures this node's HTTP gateway and reads its counters.
//! - [`common`]: what every agent has, and the channels of a membership.
//! - [`reconciler`]: observe, plan, execute, report.
//! - [`session`]: assignments in, reports out. It uses [`storage`] for the ledger, and [`logs`] and [`visits`] for managers' requests.
//! - [`faults`]: what this node knows to be wrong in the swarm.
//! - [`measure`], [`metrics`]: CPU, memory and traffic of this node and its tasks, for `skep stats` and for Prometheus.
//! - [`certificates`], [`alerts`]: what only the leader does, run by [`leading`]. [`ui`]: serves the live page.
//! - [`member`]: starts and stops these tasks while the node is in a swarm.
//! - [`daemon`]: this node as its Docker API sees it: init, join, leave, plain containers on overlays.
//! - [`agent`], [`cli`]: the two halves of the command: the node agent, and the commands that ask it.
//! - [`doctor`], [`docker_socket`], [`shutdown`]: commands that look after the host.
//!
//! To report a problem, the task that finds it calls [`common::View::set_problem`]. [`core::condition`] keeps the list of problems and
//! builds the greeting, and [`session`] sends the greeting.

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
pub mod faults;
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
pub mod options;
pub mod publish;
pub mod reconciler;
pub mod session;
pub mod shutdown;
pub mod storage;
pub mod ui;
pub mod visits;
