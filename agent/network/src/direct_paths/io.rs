//! Exchanges the test packets, and writes the permissions to the data plane.

pub(crate) mod tester;
