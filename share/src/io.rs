//! The parts that know tasks, the clock and sockets.

pub mod accept;
pub mod places;
