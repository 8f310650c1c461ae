//! The parts that use async tasks and the clock.

pub mod places;
