//! Keeps an upgrade from closing a port by surprise. If a new build would close a port that serves, the port
//! stays open until the user runs `skep ingress confirm`.

pub(crate) mod core;
pub(crate) mod io;
