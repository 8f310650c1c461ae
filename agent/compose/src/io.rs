//! The outside world: Docker Compose, the project's files, registry logins, and the manager's API.

pub mod compose;
pub mod images;
pub mod logins;
pub mod manager;
pub mod nodes;
pub mod project_files;
