//! The live page: an HTTPS server that managers run for browsers (`skep ui on`). It serves the files in `pages/`, and passes the page's
//! requests on to the API of its node.
//!
//! The crate knows nothing of the swarm: the agent says where to listen, by which certificate, and where the API is. In reading order:
//! - [`token`]: the links that `skep ui` prints, and who may do what with them;
//! - [`core`]: pure functions: which requests reach the API, and what is left out of its answers;
//! - [`serve`]: connections, sessions and headers;
//! - `io`: the certificate, and the way to the API.

pub mod core;
mod io;
pub mod serve;

pub use core::token;
pub use io::tls::{CertificateError, Named, fingerprint};
