//! The I/O for ingress addresses, in `ingress/io/`. `caretaker.rs` puts addresses on interfaces, and `hook.rs` runs the
//! `--ingress-hook`. `sink.rs` sends ARP and sets marks at a takeover, `router.rs` checks the router, and `foreign.rs` tests `dsr`.

pub mod caretaker;
pub mod foreign;
pub mod hook;
pub mod interfaces;
pub mod raw;
pub mod router;
pub mod sink;
