//! Decides when to test a path and what counts as a fault. Defines the test packets and the messages.

pub(crate) mod checker;
pub(crate) mod frame;
pub(crate) mod manager_dials;
pub mod messages;
pub(crate) mod offloads;
pub(crate) mod path_check;
