//! Admits the addresses that allowed DNS names resolve to.

pub(crate) mod dns_observer;
