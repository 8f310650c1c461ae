//! The offsets of header fields from the start of a frame with Ethernet, IPv4 without options, and UDP with VXLAN
//! or TCP. Add `INNER_FRAME` for a field of the encapsulated frame.

pub const ETHERTYPE: usize = 12;
pub const VERSION: usize = 14;
pub const TOS: usize = 15;
pub const LENGTH: usize = 16;
pub const ID: usize = 18;
pub const TTL: usize = 22;
pub const PROTOCOL: usize = 23;
pub const CHECKSUM: usize = 24;
pub const SOURCE: usize = 26;
pub const DESTINATION: usize = 30;
pub const SOURCE_PORT: usize = 34;
pub const DESTINATION_PORT: usize = 36;
pub const PORTS_END: usize = 38;
pub const TCP_DATA_OFFSET: usize = 46;
pub const UDP_LENGTH: usize = 38;
pub const VXLAN_FLAGS: usize = 42;
pub const VXLAN_RESERVED: usize = 44;
pub const VNI: usize = 46;
pub const INNER_FRAME: usize = 50;
/// `MeshHeader::kind`. The routing mesh stores that header in a frame's MAC addresses.
pub const MESH_KIND: usize = 3;
