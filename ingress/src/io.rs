//! Everything that talks to clients, tasks and the agent.
//!
//! The gateway has two kinds of process. The [`supervisor`] opens the sockets and starts a worker; when the program is upgraded, it
//! starts a new worker before the old one ends. The supervisor does nothing else, since it cannot be replaced while the container runs.
//! The [`worker`] does the work. A request passes these files in this order: `limits`, `accept`, `tls`, `connection`, `proxy`, `tasks`,
//! `dial`, `access_log`. Memory for clients is planned in `room` and `transit`.

mod accept;
mod access_log;
mod ask;
mod certificates;
mod connection;
mod dial;
mod feed;
mod handover;
mod handshakes;
mod http2;
mod limits;
mod passwords;
mod proxy;
mod room;
mod state;
pub mod supervisor;
mod tasks;
mod tls;
mod transit;
mod upload;
pub mod worker;
