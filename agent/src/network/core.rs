//! Rules of the node's network. In `network/core/`: which tasks get connections (`tables.rs`), the firewall (`firewall.rs`), the
//! MTU (`links.rs`), addresses that containers may have (`records.rs`), and WireGuard keys (`tunnel.rs`).
//!
//! They are pure functions: no clock, no socket, no file.
//!
//! In reading order:
//! - [`wire`]: what Docker says to a network driver and hears from it.
//! - [`records`]: what the driver has to remember, and which of Docker's requests it accepts.
//! - [`ports`]: the published ports of the swarm.
//! - [`probe_keys`]: what probes are signed with.
//! - [`fixed`]: what is the same on all nodes.
//! - [`links`]: which interfaces are uplinks, and how large packets may be.
//! - [`problems`]: what does not work, and what mends it.
//! - [`limits`]: who may connect to ports that the node itself publishes, or by way of other interfaces.
//! - [`source_ports`]: keeps outgoing connections away from published ports.
//! - [`crowding`]: when the flow table counts as tight.
//! - [`tunnel`]: encrypted networks: peers, keys and their replacement.
//! - [`reach`]: which ways to other nodes do not work.
//! - [`tables`]: makes the data plane's tables from items, liveness and local endpoints.
//! - [`talk`]: who talks to whom, with names.
//! - [`firewall`]: the text of the node's nftables table.
//! - [`losses`]: whether others took away that table, or rules that let our packets pass.
//! - [`sandbox`]: the text of the tables in a container's own namespace.
//! - [`samples`]: all of these texts with every kind of rule, to try whether `nft` takes them.
//! - [`refusal`]: what `nft` and `iptables` say, in one line.

pub mod crowding;
pub mod firewall;
pub mod fixed;
pub mod limits;
pub mod links;
pub mod losses;
pub mod ports;
pub mod probe_keys;
pub mod problems;
pub mod questions;
pub mod reach;
pub mod records;
pub mod refusal;
pub mod samples;
pub mod sandbox;
pub mod source_ports;
pub mod tables;
pub mod talk;
pub mod tunnel;
pub mod wire;
