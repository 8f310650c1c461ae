//! The parts of this crate that use async tasks and the clock.

pub mod limiter;
