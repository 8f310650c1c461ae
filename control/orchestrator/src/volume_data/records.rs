//! Decides which data a task starts on. The rule:
//!
//! A pinned task never starts on empty or older data while newer data of that volume is known, unless a user
//! or the failover label allows it.
//!
//! Each volume has an id and a generation, like DRBD's generation identifiers. The managers store both in a
//! [`VolumeRecord`](skep_model::VolumeRecord), and the node stores them in a marker beside the data.
//!
//! - `lookup.rs` and `pins.rs` find the volumes that a task is pinned to, and `group.rs` finds the volumes
//!   that belong together. `service_groups.rs` keeps the services of a group on one node.
//! - `start_decision.rs` implements the rule. `placement.rs` turns its result into a node, and
//!   `candidates.rs` into a message for users. `volume/data_choice.rs` applies a user's choice.
//! - `duplicates.rs` keeps a renamed service off the volume while its old name still has replicas.
//! - `unrecorded.rs` finds the volumes that exist without a record, so that a first task starts on them.
//! - `in_use.rs` finds the unavailable volumes that something needs.
//! - `assignments.rs` sends each node the markers to expect. `verify_on_node.rs` runs on the node, and
//!   compares them with the disk.
//! - `apply/volume_records.rs` issues generations and stores the reports.

pub(crate) mod assignments;
pub mod candidates;
pub mod duplicates;
pub mod group;
pub(crate) mod in_use;
pub mod lookup;
pub mod pins;
pub(crate) mod placement;
pub mod service_groups;
pub mod start_decision;
pub mod unrecorded;
pub mod verify_on_node;
