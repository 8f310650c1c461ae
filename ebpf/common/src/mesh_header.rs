//! The header of routing mesh packets between nodes. The header replaces the inner MAC addresses, so it adds
//! no bytes.

/// `MeshHeader::kind`: a client's packet on its way to a task.
pub const MESH_FORWARD: u8 = 1;
/// `MeshHeader::kind`: a task's packet on its way to the client.
pub const MESH_REPLY: u8 = 2;
/// `MeshHeader::kind`: a client's packet that is returned to the entry node, because another node could not
/// deliver it to a task.
pub const MESH_MISS: u8 = 3;

bitflags::bitflags! {
    /// What the entry node knows about a client's packet.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[repr(transparent)]
    pub struct MeshFlags: u8 {
        /// A floating IP was dialed.
        const FLOATING_IP = 1;
        /// The dialed address is a dedicated floating IP, which serves only the ports that are published on
        /// it explicitly.
        const DEDICATED = 2;
        /// The port's tasks or the nodes' health changed recently. The packet's flow may therefore be on
        /// another node, even if the receiver has no route to the flow yet.
        const UNSETTLED = 4;
    }
}

/// The progress of the entry node's search for the node that has a flow. The cursor travels with the packet.
/// Other nodes return it unchanged, so the entry node needs no state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Cursor {
    /// The search goes from newer to older versions of the entry node's task list. This field holds the low
    /// 16 bits of the version that is being searched.
    pub version: u16,
    /// The phase of the search. It is below 16.
    pub phase: u8,
    /// The column of the load-balancing row that the search has reached. It is below 16.
    pub column: u8,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MeshHeader {
    pub kind: u8,
    /// The number of hops since the packet last left the entry node.
    pub hop: u8,
    pub flags: MeshFlags,
    pub cursor: Cursor,
    /// The index of the entry node. In a reply, it is the index of the task's node.
    pub node: u32,
}

impl MeshHeader {
    /// A header in which only the kind and the node are set.
    #[inline(always)]
    pub fn new(kind: u8, node: u32) -> Self {
        Self {
            kind,
            node,
            ..Self::default()
        }
    }

    /// The header of a task's reply. `node` is the index of the task's node.
    #[inline(always)]
    pub fn reply(node: u32) -> Self {
        Self::new(MESH_REPLY, node)
    }

    /// Encodes the header as the destination and source MAC addresses.
    #[inline(always)]
    pub const fn macs(self) -> ([u8; 6], [u8; 6]) {
        let [high, low] = self.cursor.version.to_be_bytes();
        let position = (self.cursor.phase << 4) | self.cursor.column;
        let flags = self.flags.bits();
        let n = self.node.to_be_bytes();
        (
            [0x02, 0x53 ^ high, 0x4b ^ low, self.kind, self.hop, flags],
            [0x02, 0x53 ^ position, n[0], n[1], n[2], n[3]],
        )
    }

    #[inline(always)]
    pub const fn read(destination: [u8; 6], source: [u8; 6]) -> Option<Self> {
        if destination[0] != 0x02 || source[0] != 0x02 {
            return None;
        }
        let position = source[1] ^ 0x53;
        Some(Self {
            kind: destination[3],
            hop: destination[4],
            flags: MeshFlags::from_bits_retain(destination[5]),
            cursor: Cursor {
                version: u16::from_be_bytes([destination[1] ^ 0x53, destination[2] ^ 0x4b]),
                phase: position >> 4,
                column: position & 0xf,
            },
            node: u32::from_be_bytes([source[2], source[3], source[4], source[5]]),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mesh_headers_are_read_as_written() {
        let header = MeshHeader {
            kind: MESH_FORWARD,
            hop: 2,
            flags: MeshFlags::FLOATING_IP,
            cursor: Cursor {
                version: 0xfe07,
                phase: 8,
                column: 3,
            },
            node: 0x0102_0304,
        };
        let (destination, source) = header.macs();
        // Nodes of other versions read these bytes.
        assert_eq!(destination, [2, 0xad, 0x4c, 1, 2, 1]);
        assert_eq!(source, [2, 0xd0, 1, 2, 3, 4]);
        assert_eq!(MeshHeader::read(destination, source), Some(header));
        assert_eq!(MeshHeader::read([0xff; 6], source), None);
    }

    #[test]
    fn reply_format_is_stable() {
        let (destination, source) = MeshHeader::reply(1).macs();
        assert_eq!(destination, [2, 0x53, 0x4b, 2, 0, 0]);
        assert_eq!(source, [2, 0x53, 0, 0, 0, 1]);
    }
}
