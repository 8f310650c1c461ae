//! The pure steps of a deployment: read the project, translate it, compare it with the swarm, and evaluate
//! the progress of each service.

pub mod diff;
pub mod image;
pub mod plan;
pub mod progress;
pub mod project;
pub mod scalar;
pub mod stack;
pub mod swarm;
#[cfg(test)]
mod tests;
pub mod translate;
pub mod unsupported;
