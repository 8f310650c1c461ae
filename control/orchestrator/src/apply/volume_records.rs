//! Stores the records of volumes. `core/volume_records.rs` has the rules.
//!
//! `tasks.rs` binds tasks to volumes, `reports.rs` stores what nodes find, and `choice.rs` what people choose. All of them change
//! a record through `generation.rs`.

pub mod choice;
pub mod generation;
pub mod reports;
pub mod tasks;
