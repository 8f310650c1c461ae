//! Direct paths: packets go without VXLAN to the nodes of this node's Ethernet segment, for as long as test
//! packets pass. `ebpf/programs/src/bin/datapath/direct_path.rs` sends and receives the traffic.

pub(crate) mod core;
pub(crate) mod io;
