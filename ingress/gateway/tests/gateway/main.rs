//! Tests the gateway from the outside, with a real supervisor and real workers. A small fake agent supplies
//! the routes. Each task is an HTTP server on its own loopback address.
//!
//! Each gateway process runs this test program again: see `supervisor` and `worker` in `fixture.rs`.
#![expect(clippy::unwrap_used, reason = "a test stops at the first surprise")]

mod attacks;
mod backend;
mod certificates;
mod client;
mod compatibility;
mod counters;
mod deny_list;
mod fairness;
mod fixture;
mod frozen;
mod labels;
mod load_balancing;
mod middlewares;
mod proxy_protocol;
mod requests;
mod upgrade;

/// The tests of the gateway's memory need the allocator of the program `skep-gateway`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
