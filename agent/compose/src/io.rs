//! The outside world: Docker Compose, the project's files, and the manager's API.

pub mod compose;
pub mod images;
pub mod manager;
pub mod nodes;
pub mod project_files;
