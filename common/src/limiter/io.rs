//! The parts of the limiter that use async tasks and the clock.

pub mod limiter;
