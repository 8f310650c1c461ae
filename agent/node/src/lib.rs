//! The node agent. It joins a swarm, receives its assignments from the leader, runs them as containers, and
//! starts the other crates.
//!
//! | module | purpose |
//! |---|---|
//! | [`agent`] | the main function of `skep agent` |
//! | [`daemon`] | init, join and leave, and the node's side of the API |
//! | [`member`] | starts and stops the async tasks that run while the node is in a swarm |
//! | [`session`] | receives assignments from the leader, and reports the status of the node and its tasks |
//! | [`reconciler`] | creates, starts, stops and removes containers until they match the assignments |
//! | [`image_fetcher`] | fetches images that are in no registry from other nodes |
//! | [`spare_images`], [`image_cleanup`] | pull images for a failover; remove old ones from a full disk |
//! | [`state`] | the channels between those tasks |
//! | [`socket_relay`] | serves `/var/run/docker.sock`, also while the agent is down |
//! | [`docker_start`], [`docker_stop`] | the hooks of `docker.service`; a stop of Docker ends the containers |
//! | [`core`], [`io`] | pure decisions; the node's own files |
//!
//! A task that finds a problem calls [`state::SelfReporter::set_problem`], and the session reports the
//! problem to the leader.
//!
//! # Invariants
//!
//! - A node removes nothing before it has its complete assignments, and touches only objects that are marked
//!   as the swarm's.
//! - Without a manager, a node keeps running its cached assignments.
//! - Secrets, configs and backup keys go only to nodes that need them, and are never written to disk there.
//! - A container that hangs in the Engine never counts as gone. It delays only its own task, and successors
//!   that write to its volumes.
//! - A node that cannot work gets no new tasks. It keeps its tasks, unless its Engine is gone for a minute. A
//!   task that may be writing to a mount is then replaced only after its process has ended.
//! - No container starts on a volume while its predecessor still writes to it. The node enforces this
//!   (`control/orchestrator/src/volume_data/predecessors.rs`).

pub mod agent;
mod core;
pub mod daemon;
pub mod docker_start;
pub mod docker_stop;
mod image_cleanup;
mod image_fetcher;
mod io;
mod member;
mod reconciler;
mod reverse_tunnel;
mod service_logs;
mod session;
pub mod socket_relay;
mod spare_images;
pub mod state;
mod state_dir_health;
