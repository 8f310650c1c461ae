//! The outside world: Docker Compose, the project's files, registry logins, and the manager's API.

pub mod compose;
pub mod logins;
pub mod manager;
pub mod project_files;
