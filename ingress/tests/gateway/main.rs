//! The gateway as its clients and its tasks see it: a real supervisor with real workers. A small agent supplies the routes. Tasks are
//! HTTP servers on loopback addresses of their own.
//!
//! Gateways are separate processes, which run this test program: see `supervisor` and `worker` in `stage.rs`.
#![expect(clippy::unwrap_used, reason = "a test stops at the first surprise")]

mod attacks;
mod certificates;
mod client;
mod counters;
mod crowd;
mod habits;
mod labels;
mod middlewares;
mod requests;
mod stage;
mod task;
mod tasks;
mod upgrade;
