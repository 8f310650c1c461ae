//! The interface for reading and changing a packet, with an implementation for tests. `bin/datapath/skb.rs`
//! implements the interface for the kernel's packets.

use skep_ebpf_common::Address;

/// Offset of the IP header in an Ethernet frame without tags.
pub const L3: usize = 14;

/// The error of a packet access that was out of bounds, or that the kernel refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AccessError;

/// Access to a packet through helper calls. After an error, the packet may be partly rewritten and must be
/// dropped.
pub trait Packet {
    /// Reads `N` bytes.
    fn load<const N: usize>(&self, offset: usize) -> Result<[u8; N], AccessError>;
    /// Writes `N` bytes without updating checksums.
    fn store<const N: usize>(&mut self, offset: usize, bytes: &[u8; N]) -> Result<(), AccessError>;
    /// Updates an IP header checksum for a 32-bit word that changes.
    fn replace_l3(&mut self, field: usize, from_be: u32, to_be: u32) -> Result<(), AccessError>;
    /// Updates a TCP/UDP checksum for an address that changes. A UDP checksum of zero stays zero.
    fn replace_l4_address(
        &mut self,
        field: usize,
        from_be: u32,
        to_be: u32,
        udp: bool,
    ) -> Result<(), AccessError>;
    /// Reads an IPv6 address into `to`.
    fn load_ipv6_address(&self, offset: usize, to: &mut Address) -> Result<(), AccessError>;
    /// Writes an IPv6 address without updating checksums.
    fn store_ipv6_address(&mut self, offset: usize, address: &Address) -> Result<(), AccessError>;
    /// Updates a TCP/UDP/ICMPv6 checksum for a changed address in the packet's IPv6 header.
    /// [`Packet::replace_ipv6_address`] writes the address itself.
    fn replace_l4_ipv6_address(
        &mut self,
        field: usize,
        from: &Address,
        to: &Address,
        udp: bool,
    ) -> Result<(), AccessError>;
    /// Writes an address into the IPv6 header. Also updates `skb->csum`, the kernel's sum over the packet.
    /// IPv4 does not need that update, because the change to its header checksum cancels out the change to
    /// the address.
    fn replace_ipv6_address(&mut self, offset: usize, to: &Address) -> Result<(), AccessError>;
    /// Updates an ICMPv6 checksum after an address in the message's payload has changed.
    fn replace_l4_data(&mut self, field: usize, from: &Address, to: &Address) -> Result<(), AccessError>;
    /// Updates a TCP/UDP/ICMP checksum after a 16-bit word of the data has changed.
    fn replace_l4_word(
        &mut self,
        field: usize,
        from_be: u16,
        to_be: u16,
        udp: bool,
    ) -> Result<(), AccessError>;
}

#[cfg(test)]
pub mod memory {
    //! A packet in memory.
    extern crate std;
    use super::{AccessError, Packet};
    use crate::checksum::{replace16, replace32};
    use skep_ebpf_common::Address;
    use std::vec::Vec;

    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct MemoryPacket(pub Vec<u8>);

    impl MemoryPacket {
        fn change(
            &mut self,
            field: usize,
            udp: bool,
            change: impl Fn(u16) -> u16,
        ) -> Result<(), AccessError> {
            let old = u16::from_be_bytes(self.load(field)?);
            if udp && old == 0 {
                return Ok(());
            }
            let new = match change(old) {
                0 if udp => 0xffff,
                new => new,
            };
            self.store(field, &new.to_be_bytes())
        }
    }

    impl Packet for MemoryPacket {
        fn load<const N: usize>(&self, offset: usize) -> Result<[u8; N], AccessError> {
            let bytes = self.0.get(offset..offset + N).ok_or(AccessError)?;
            bytes.try_into().map_err(|_| AccessError)
        }

        fn store<const N: usize>(&mut self, offset: usize, bytes: &[u8; N]) -> Result<(), AccessError> {
            self.0
                .get_mut(offset..offset + N)
                .ok_or(AccessError)?
                .copy_from_slice(bytes);
            Ok(())
        }

        fn replace_l3(&mut self, field: usize, from_be: u32, to_be: u32) -> Result<(), AccessError> {
            self.change(field, false, |old| {
                replace32(old, u32::from_be(from_be), u32::from_be(to_be))
            })
        }

        fn replace_l4_address(
            &mut self,
            field: usize,
            from_be: u32,
            to_be: u32,
            udp: bool,
        ) -> Result<(), AccessError> {
            self.change(field, udp, |old| {
                replace32(old, u32::from_be(from_be), u32::from_be(to_be))
            })
        }

        fn replace_l4_ipv6_address(
            &mut self,
            field: usize,
            from: &Address,
            to: &Address,
            udp: bool,
        ) -> Result<(), AccessError> {
            self.change(field, udp, |old| {
                let words = from.words_be.iter().zip(&to.words_be);
                words.fold(old, |old, (from, to)| {
                    replace32(old, u32::from_be(*from), u32::from_be(*to))
                })
            })
        }

        fn load_ipv6_address(&self, offset: usize, to: &mut Address) -> Result<(), AccessError> {
            let bytes: [[u8; 4]; 4] = [
                self.load(offset)?,
                self.load(offset + 4)?,
                self.load(offset + 8)?,
                self.load(offset + 12)?,
            ];
            to.words_be = bytes.map(u32::from_ne_bytes);
            Ok(())
        }

        fn store_ipv6_address(&mut self, offset: usize, address: &Address) -> Result<(), AccessError> {
            self.store(offset, &address.to_bytes())
        }

        fn replace_ipv6_address(&mut self, offset: usize, to: &Address) -> Result<(), AccessError> {
            self.store(offset, &to.to_bytes())
        }

        fn replace_l4_data(&mut self, field: usize, from: &Address, to: &Address) -> Result<(), AccessError> {
            self.replace_l4_ipv6_address(field, from, to, false)
        }

        fn replace_l4_word(
            &mut self,
            field: usize,
            from_be: u16,
            to_be: u16,
            udp: bool,
        ) -> Result<(), AccessError> {
            self.change(field, udp, |old| {
                replace16(old, u16::from_be(from_be), u16::from_be(to_be))
            })
        }
    }
}
