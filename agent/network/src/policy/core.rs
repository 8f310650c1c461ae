//! Compiles labels into rules for the data plane and for DNS.

pub(crate) mod dns_event;
pub(crate) mod earlier_answers;
pub(crate) mod gateway_ports;
pub(crate) mod name_patterns;
pub(crate) mod restricted_ports;
pub(crate) mod rules;
pub(crate) mod violations;
