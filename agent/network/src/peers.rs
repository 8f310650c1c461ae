//! The other nodes: their addresses, their liveness, and the tasks that they report as ended. The probes
//! themselves are in the crate `skep-failover`.

pub mod core;
