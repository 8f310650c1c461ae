//! Observes a node and its swarm.
//!
//! - [`stats`] reads the resource usage of the host and its tasks, for `skep stats` and the dashboard.
//! - [`health`] collects the swarm's health issues, for `skep status`.
//! - [`metrics`] serves both to Prometheus.
//! - [`alerts`] sends health issues to a webhook. It runs only on the leader.

pub mod alerts;
mod context;
pub mod health;
pub mod metrics;
pub mod stats;

pub use context::{DataRoot, HostContext, NodeContext};
