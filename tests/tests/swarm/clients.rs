//! Tests Skep as clients of the Docker API see it. Each topic, such as logs, metrics or third-party tools,
//! has a file in `clients/`.

pub mod api;
pub mod attachments;
pub mod logs;
pub mod metrics;
pub mod platforms;
pub mod port_forward;
pub mod remote_tasks;
pub mod sockets;
pub mod third_party;
pub mod tools;
