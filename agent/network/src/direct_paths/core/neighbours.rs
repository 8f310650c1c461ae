//! Encodes and decodes the netlink messages that list the kernel's neighbours (`ip neighbour`). The layouts
//! are those of `include/uapi/linux/neighbour.h`.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use crate::core::netlink_message::{self, bytes_at, find_attribute};

const RTM_NEWNEIGH: u16 = 28;
const RTM_GETNEIGH: u16 = 30;
const NDA_DST: u16 = 1;
const NDA_LLADDR: u16 = 2;
/// The size of `ndmsg`, and the offset of its interface index.
const HEADER_SIZE: usize = 12;
const IFINDEX: usize = 4;

/// The MAC address of each neighbour, by interface index and IP address.
pub type Neighbours = BTreeMap<(u32, IpAddr), [u8; 6]>;

/// Builds the request for the neighbours of all address families.
pub fn request() -> Vec<u8> {
    netlink_message::request(RTM_GETNEIGH, libc::NLM_F_DUMP, &[0; HEADER_SIZE])
}

/// Adds the resolved neighbours in one datagram of the response. Returns whether it was the last one.
///
/// # Errors
/// The kernel has refused the request, or the datagram is malformed.
pub fn read(datagram: &[u8], neighbours: &mut Neighbours) -> io::Result<bool> {
    netlink_message::read_response(datagram, RTM_NEWNEIGH, |body| {
        let ifindex = u32::from_ne_bytes(bytes_at(body, IFINDEX)?);
        if let Some((address, mac)) = read_addresses(body.get(HEADER_SIZE..)?) {
            neighbours.insert((ifindex, address), mac);
        }
        Some(())
    })
}

fn read_addresses(attributes: &[u8]) -> Option<(IpAddr, [u8; 6])> {
    let mac = find_attribute(attributes, NDA_LLADDR)?.try_into().ok()?;
    let bytes = find_attribute(attributes, NDA_DST)?;
    let address = match <[u8; 4]>::try_from(bytes) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some((address, mac))
}
