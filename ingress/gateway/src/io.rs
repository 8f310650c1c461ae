//! All I/O with clients, tasks and the agent.
//!
//! The gateway has two kinds of process. The [`supervisor`] opens the sockets and starts a [`worker`], which
//! serves the clients. During an upgrade, the supervisor starts a new worker before the old one exits. The
//! supervisor does nothing else, since it cannot be replaced while the container runs. A request passes
//! through `limits`, `accept`, `tls`, `connection`, `proxy`, `task_selection`, `upstream_connections` and
//! `access_log`, in this order. `memory_budget` and `body_tracker` limit the memory for clients.
//! `reachability` finds the services that accept no requests.

mod accept;
mod access_log;
mod body_tracker;
mod certificates;
mod connection;
mod feed;
mod handshake_limiter;
mod http2_limits;
mod limits;
mod memory_budget;
mod password_queue;
mod proxy;
mod proxy_protocol;
mod reachability;
mod socket_handover;
mod subrequest;
pub mod supervisor;
mod task_selection;
mod tls;
mod upload_timeout;
mod upstream_connections;
pub mod worker;
mod worker_state;
