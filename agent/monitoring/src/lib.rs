//! Observes a node and its swarm.
//!
//! - [`stats`] reads the resource usage of the host and its tasks, for `skep stats` and the dashboard.
//! - [`health`] gathers the evidence for the swarm's conditions.
//! - [`metrics`] serves both to Prometheus.
//! - [`alerts`] sends health issues to a webhook. It runs only on the leader.

pub mod alerts;
mod data_sources;
pub mod health;
pub mod metrics;
#[cfg(test)]
mod shell_tests;
pub mod stats;

pub use data_sources::{HostContext, NodeContext};
