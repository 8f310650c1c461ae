//! The parts that use async tasks, the clock and sockets.

pub mod accept;
pub mod places;
