//! Decides which nodes can have a direct path, when to test it, and when to use it. Defines the test packets.

pub(crate) mod paths;
pub(crate) mod segment;
pub(crate) mod test_packet;
