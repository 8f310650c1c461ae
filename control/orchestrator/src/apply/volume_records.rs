//! Stores volume records. `core/volume_records.rs` has the rules.
//!
//! `tasks.rs` binds tasks to volumes, `reports.rs` stores node reports, and `choice.rs` applies operator commands. All of them change records through `generation.rs`.

pub mod choice;
pub mod generation;
pub mod reports;
pub mod tasks;
