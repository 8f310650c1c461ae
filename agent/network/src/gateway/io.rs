//! Provides the files and the socket that the gateway's container uses.

pub mod socket;
