//! Applies the `deny` and `reject` rules of ufw to published ports. ufw's default policy closes nothing.
//!
//! The table `skep` has a copy of the rules, before DNAT, where they see the interface, address and port that
//! the client has used. A jump to ufw's own chains would not do: `ufw reload` deletes them for some seconds, and
//! cannot delete a chain that another one names.

pub mod plan;
pub mod rules;
pub(crate) mod script;
pub(crate) mod targets;
