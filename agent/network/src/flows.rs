//! The connections that the data plane tracks: their expiry, and the reports for `skep flows`.

pub(crate) mod core;
pub(crate) mod io;
