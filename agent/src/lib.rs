//! The node agent, which brings this node into the state that its assignments describe. `reconciler.rs` runs containers, `network.rs`
//! handles overlay networks and published ports, `daemon.rs` serves `docker swarm` commands, and `cli.rs` is the `skep` command.
//!
//! The modules, from the lowest layer to the highest:
//! - [`options`], [`config`], [`logging`]: the settings of `skep agent`, its configuration file, and its log.
//! - [`core`]: pure functions: planning, DNS names, a task's files, the node's report about itself.
//! - [`io`]: the outside world: Docker Engine, files. [`publish`]: writes only changed values to a channel.
//! - [`network`]: the node's network: Docker driver, links, firewall, data plane tables, DNS.
//! - [`passing`]: passes published ports on to other hosts during a move from Docker Swarm.
//! - [`ingress`]: holds the swarm's ingress addresses on this node.
//! - [`gateway`]: configures this node's HTTP gateway and reads its counters.
//! - [`common`]: the state and the channels that the agent's parts share.
//! - [`reconciler`]: runs this node's tasks as containers.
//! - [`session`]: talks to a manager. [`storage`] saves the assignments. [`logs`] and [`visits`] serve the managers' requests.
//! - [`moves`]: this node's part in moves of volumes. [`backups`]: saves and restores volumes. [`volumes`]: checks their identity.
//! - [`faults`]: what this node knows to be wrong in the swarm.
//! - [`measure`], [`metrics`]: CPU, memory and traffic of this node and its tasks, for `skep stats` and for Prometheus.
//! - [`certificates`], [`alerts`]: jobs that [`leading`] runs only on the leader. [`ui`]: serves the live page.
//! - [`member`]: starts and stops these tasks while the node is in a swarm.
//! - [`daemon`]: handles init, join and leave, and attaches standalone containers to overlay networks.
//! - [`agent`], [`cli`]: `skep agent` itself, and the commands that send requests to it.
//! - [`doctor`], [`docker_socket`], [`shutdown`]: commands that look after the host.
//!
//! To report a problem, the task that finds it calls [`common::View::set_problem`]. [`core::condition`] keeps the list of problems and
//! builds the greeting, and [`session`] sends the greeting.

#[macro_use]
pub mod say;

pub mod agent;
pub mod alerts;
pub mod backups;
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
pub mod leases;
pub mod logging;
pub mod logs;
pub mod measure;
pub mod member;
pub mod metrics;
pub mod moves;
pub mod network;
pub mod options;
pub mod passing;
pub mod publish;
pub mod reconciler;
pub mod replication;
pub mod session;
pub mod shutdown;
pub mod storage;
pub mod task_set;
pub mod ui;
pub mod visits;
pub mod volumes;
