//! The pure steps of a deployment: read the project, translate it, compare it with the swarm, and evaluate
//! the progress of each service. `export` does the reverse, and turns a running stack into a stack file.

pub mod deployment;
pub mod desired_stack;
pub mod diff;
pub mod export;
pub mod image;
pub mod image_files;
pub mod kept_volumes;
mod names;
pub mod needs;
pub mod plan;
pub mod platforms;
pub mod progress;
pub mod project;
pub mod rollback;
pub mod scalar;
pub mod swarm_state;
pub mod takeover;
#[cfg(test)]
mod tests;
pub mod translate;
pub mod unsupported;
pub mod update_order;
