//! The outside world: Docker Compose, the project's files, registry logins, and the manager's API.

pub mod compose;
pub mod files;
pub mod logins;
pub mod manager;
