//! The parts of the migration from Docker Swarm that both `skep` and `skep-migrate` (`agent/migrate/`) need.
//!
//! - [`command`] defines the command line. [`allow_rule`] and [`loss`] parse two of its options.
//! - [`port_forwarding`] forwards published ports between the two swarms, so that every host serves every
//!   port during the migration. The agent does this, because no `skep migrate` runs between two steps.

pub mod allow_rule;
pub mod command;
pub mod loss;
pub mod port_forwarding;
