//! The live page: an HTTPS server that managers run for browsers (`skep ui on`). It serves the files in `pages/`, and passes the
//! page's requests on to the API of its node.
//!
//! The crate knows nothing of the swarm. The agent supplies the listen address, the certificate and the API's location. In reading
//! order:
//! - [`token`] defines the access tokens in the links that `skep ui` prints.
//! - [`core`] decides which requests reach the API, and what is removed from the answers.
//! - [`serve`] handles connections, sessions and headers.
//! - `io` handles the certificate and connects to the API.

pub mod core;
mod io;
pub mod serve;

pub use core::token;
pub use io::tls::{CertificateError, Named, fingerprint};
