//! Network policy: isolated networks, and the ingress and egress rules of services.

pub(crate) mod core;
pub(crate) mod io;
