//! Keeps the node's network up to date. The work is divided into *steps*. A step runs when one of its inputs
//! changes, and it fails, reports and retries on its own. One *pass* runs all steps that are due, one after
//! another.
//!
//! Start with `core/order.rs`. It lists the steps with their inputs, and states the order that safety needs.
//! To add a step, add it there and to the `match` in `io/steps.rs`.
//!
//! Liveness does not wait for a pass, because the probes write it to the kernel at once: see
//! [`crate::floating_ip::io::failover_actions`].

pub(crate) mod core;
pub(crate) mod io;
