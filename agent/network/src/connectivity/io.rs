//! Sends and receives the test packets.

pub(crate) mod offloads;
pub mod segmentation;
pub(crate) mod socket;
mod test_endpoint;
pub(crate) mod tester;
