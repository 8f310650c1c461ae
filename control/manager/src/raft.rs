//! Raft: the managers' replicated log. Two types build on each other:
//!
//! | type | what it does |
//! |---|---|
//! | [`group::Group`] | runs the Raft core, and tracks the members and the leader |
//! | [`propose::Proposer`] | writes and reads through the leader |
//!
//! Only this module can reach openraft's core. The other files, in reading order:
//! - Foundations: [`timing`], [`thread`] (where the Raft core runs), [`types`] and [`term`] (openraft's type
//!   parameters), [`record`] (their encoding), [`batch`] (several commands in one entry), [`quorum`],
//!   [`halt`] (why a manager stopped).
//! - On disk: [`store_encryption`] (encryption), [`log`] (log and vote), [`state_machine`] (the state and its
//!   snapshot), [`store`] (opens them all), [`restored_store`] (the store of a restored backup),
//!   [`snapshot_trigger`] (when to take a snapshot).
//! - Between managers: [`network`] sends requests, [`handlers`] handles them. [`append_limit`],
//!   [`election`] (when to campaign), [`quorum_check`] (who responds before a membership change),
//!   [`request_ids`], [`batcher`] (batches writes), [`leader_transfer`], [`catch_up`] (a new member's
//!   progress), [`peer_health`] (reachability), [`clock_sync`], [`peer_discovery`] (recovery after all
//!   addresses have changed), [`step_down`] (replaces a leader that works only in part), [`leader_search`]
//!   (whether the others have a leader).
//! - Detecting disk rollbacks: [`log_divergence`] (which leader wrote what), [`high_water_mark`] (the newest
//!   entry known to be committed), [`log_history`] (combines these two), [`confirmed_entries`] (what each
//!   member confirmed to this leader), [`rollback_detection`] (queries the other managers),
//!   [`request_validation`] (filters requests before openraft), [`state_hash`] (hashes of the state).
//! - For the simulation: [`simulation_hooks`].

pub mod append_limit;
pub mod batch;
pub mod batcher;
pub mod catch_up;
pub mod clock_sync;
pub mod confirmed_entries;
pub mod election;
pub mod group;
pub mod halt;
pub mod handlers;
pub mod high_water_mark;
pub mod leader_search;
pub mod leader_transfer;
pub mod log;
pub mod log_divergence;
pub mod log_history;
pub mod network;
pub mod peer_discovery;
pub mod peer_health;
pub mod propose;
pub mod quorum;
pub mod quorum_check;
pub mod record;
pub mod request_ids;
pub mod request_validation;
pub mod restored_store;
pub mod rollback_detection;
pub mod simulation_hooks;
pub mod snapshot_trigger;
pub mod state_hash;
pub mod state_machine;
pub mod step_down;
pub mod store;
pub mod store_encryption;
pub mod term;
pub mod thread;
pub mod timing;
pub mod types;
