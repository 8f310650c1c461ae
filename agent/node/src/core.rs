//! The node's decisions as pure functions. [`plan`] chooses the next step for each task's container.

pub mod anycast;
pub mod card;
pub mod condition;
pub mod hosts;
pub mod leftover;
pub mod listing;
pub mod local_networks;
pub mod plan;
pub mod reports;
pub mod role;
