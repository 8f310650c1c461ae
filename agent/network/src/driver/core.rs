//! The driver's saved state, and the checks of Docker's requests.

pub(crate) mod records;
