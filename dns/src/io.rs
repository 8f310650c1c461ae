//! The sockets of the DNS server: `io/udp.rs` and `io/tcp.rs` take queries, `io/upstream.rs` forwards questions, `io/socket.rs` opens
//! sockets to other name servers. `io/outside.rs` has the sockets for clients outside of the swarm. `io/frames.rs` reads and writes the
//! messages of a connection.

pub mod frames;
pub mod outside;
pub mod send_buffer;
pub mod socket;
pub mod tcp;
pub mod udp;
pub mod upstream;
