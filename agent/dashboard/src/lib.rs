//! The dashboard: an HTTPS server that managers run for browsers (`skep ui on`). It serves the files in
//! `pages/`, and proxies the page's requests to the API of its node.
//!
//! - [`controller`] starts and stops the server as the swarm's settings change, and chooses its certificate.
//! - [`serve`] handles connections, sessions and headers.
//! - [`core`] checks access tokens, decides which requests reach the API, and redacts the responses. It also
//!   turns the changes that the page asks for into specs, and lists the [`routes`] for the API's stream.

pub mod controller;
mod core;
mod io;
mod serve;

pub use self::core::routes::routes;
