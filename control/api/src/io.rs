//! The API's connections. `io/engine.rs` connects to the node's Docker Engine and sets the timeouts.
//! `io/download.rs` receives its long responses.
//! `io/backlog.rs` and `io/client_stream.rs` handle connections from clients.
//! `io/image_store.rs` moves local images into and out of the Engine, and `io/registry.rs` looks up the others.

pub(crate) mod backlog;
pub(crate) mod client_stream;
pub(crate) mod download;
pub(crate) mod engine;
pub(crate) mod image_archive;
pub(crate) mod image_store;
pub(crate) mod registry;
