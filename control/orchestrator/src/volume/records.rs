//! Decides which data a task starts on. The rule:
//!
//! > A task never starts on empty or older data while newer data of that volume is known, unless a person or the failover label
//! > chose so.
//!
//! Each volume has an id and a generation, like DRBD's generation identifiers. The managers store both in a
//! [`VolumeRecord`](skep_model::VolumeRecord), and the node stores them in a marker beside the data.
//!
//! - `lookup.rs` finds the volumes of a task, and `group.rs` the volumes that belong together.
//! - `decision.rs` has the rule. `placement.rs` turns its result into a node, and `candidates.rs` into a text for users.
//!   `choice.rs` carries out what a person chooses.
//! - `items.rs` tells each node which markers to expect. `node.rs` is the node's side: it compares them with the disk.
//! - `core/apply/volume_records.rs` issues generations and stores the reports.

pub mod candidates;
pub mod choice;
pub mod decision;
pub mod group;
pub mod items;
pub mod lookup;
pub mod node;
pub mod placement;
