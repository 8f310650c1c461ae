//! Stores volume records. `volume_data/records.rs` has the rules.
//!
//! `tasks.rs` binds tasks to volumes, `reports.rs` stores node reports, and `operator.rs` applies users'
//! commands. All of them change records through `generation.rs`.

pub mod generation;
pub mod operator;
pub mod reports;
pub mod tasks;
