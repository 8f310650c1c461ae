//! The sockets of the DNS server. `io/udp.rs` and `io/tcp.rs` receive queries from containers, and
//! `io/external.rs` receives queries from outside the swarm. `io/upstream.rs` forwards queries through
//! sockets that `io/socket.rs` opens. `io/frames.rs` reads and writes the messages on a connection.

pub mod external;
pub mod frames;
pub mod send_buffer;
pub mod socket;
pub mod tcp;
pub mod udp;
pub mod upstream;
