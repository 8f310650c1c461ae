//! Sends and receives the test packets.

pub(crate) mod socket;
pub(crate) mod tester;
