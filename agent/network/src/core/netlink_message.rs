//! Encodes and decodes the headers and attributes of netlink(7) messages, for the protocols that rtnetlink
//! does not cover: sock_diag, conntrack and xfrm.

use std::io;

/// The size of `nlmsghdr`.
pub const HEADER_SIZE: usize = 16;
/// The size of `nlattr`.
pub const ATTRIBUTE_HEADER_SIZE: usize = 4;

/// Builds a request. `flags` are added to `NLM_F_REQUEST`.
pub fn request(kind: u16, flags: i32, body: &[u8]) -> Vec<u8> {
    let size = HEADER_SIZE + body.len();
    let mut bytes = Vec::with_capacity(size);
    bytes.extend((size as u32).to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes());
    bytes.resize(HEADER_SIZE, 0);
    bytes.extend(body);
    bytes
}

/// Calls `visit` with the body of each message of this kind in one datagram of a response. Returns whether
/// it was the last datagram.
///
/// # Errors
/// The kernel has refused the request, the datagram is malformed, or `visit` returns `None`.
pub fn read_response(
    mut datagram: &[u8],
    kind: u16,
    mut visit: impl FnMut(&[u8]) -> Option<()>,
) -> io::Result<bool> {
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, "malformed netlink message");
    loop {
        let size = u32::from_ne_bytes(bytes_at(datagram, 0).ok_or_else(malformed)?) as usize;
        let body = datagram.get(HEADER_SIZE..size).ok_or_else(malformed)?;
        if bytes_at(datagram, 4).map(u16::from_ne_bytes) != Some(kind) {
            // Both `NLMSG_DONE` and `NLMSG_ERROR` begin with 0 or a negative errno.
            return match i32::from_ne_bytes(bytes_at(body, 0).ok_or_else(malformed)?) {
                0 => Ok(true),
                code => Err(io::Error::from_raw_os_error(code.saturating_neg())),
            };
        }
        visit(body).ok_or_else(malformed)?;
        // The last message may lack its padding.
        datagram = datagram.get(size.next_multiple_of(4)..).unwrap_or_default();
        if datagram.is_empty() {
            return Ok(false);
        }
    }
}

/// Builds an attribute, with its padding.
pub fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let size = ATTRIBUTE_HEADER_SIZE + value.len();
    let mut bytes = [&(size as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(size.next_multiple_of(4), 0);
    bytes
}

/// Returns the value of the first attribute of this kind. Flags such as `NLA_F_NESTED` are ignored.
pub fn find_attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let &[s0, s1, k0, k1] = attributes.first_chunk::<ATTRIBUTE_HEADER_SIZE>()?;
        let size = usize::from(u16::from_ne_bytes([s0, s1]));
        let value = attributes.get(ATTRIBUTE_HEADER_SIZE..size)?;
        if (u16::from_ne_bytes([k0, k1]) ^ kind) & libc::NLA_TYPE_MASK as u16 == 0 {
            return Some(value);
        }
        attributes = attributes.get(size.next_multiple_of(4)..)?;
    }
}

/// Returns the field at this offset, or `None` if `bytes` is too short.
pub fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}
