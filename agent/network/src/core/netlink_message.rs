//! Builds netlink(7) requests, and splits the responses into messages, for the protocols that rtnetlink does
//! not cover: sock_diag, netfilter and xfrm.

use std::io;

use netlink_packet_core::{
    DecodeError, Emitable, NLM_F_REQUEST, NLMSG_ALIGNTO, NetlinkBuffer, NetlinkDeserializable, NetlinkHeader,
    NetlinkMessage, NetlinkPayload, NetlinkSerializable, Parseable,
};

/// Builds a request. `flags` are added to `NLM_F_REQUEST`.
pub fn request(body: impl NetlinkSerializable, flags: u16) -> Vec<u8> {
    let mut message = NetlinkMessage::new(NetlinkHeader::default(), NetlinkPayload::InnerMessage(body));
    message.header.flags = NLM_F_REQUEST | flags;
    message.finalize();
    encode(&message)
}

/// Returns the bytes of a message or an attribute.
pub fn encode(value: &impl Emitable) -> Vec<u8> {
    let mut bytes = vec![0; value.buffer_len()];
    value.emit(&mut bytes);
    bytes
}

/// Splits a datagram into its messages. An empty datagram is an error, and nothing follows an error.
pub fn split(datagram: &[u8]) -> impl Iterator<Item = Result<NetlinkBuffer<&[u8]>, DecodeError>> {
    std::iter::successors(Some(NetlinkBuffer::new_checked(datagram)), |previous| {
        let previous = previous.as_ref().ok()?;
        let size = (previous.length() as usize).next_multiple_of(NLMSG_ALIGNTO.into());
        // The last message may lack its padding.
        let rest = previous.buffer.get(size..).filter(|rest| !rest.is_empty())?;
        Some(NetlinkBuffer::new_checked(rest))
    })
}

/// Calls `visit` with each message in one datagram of a response. Returns whether it was the last datagram.
///
/// # Errors
/// The kernel has refused the request, a message cannot be decoded, or `visit` returns `None`.
pub fn read_response<M: NetlinkDeserializable>(
    datagram: &[u8],
    mut visit: impl FnMut(M) -> Option<()>,
) -> io::Result<bool> {
    let malformed = |error: DecodeError| io::Error::new(io::ErrorKind::InvalidData, error);
    let unexpected = || malformed("unexpected netlink message".into());
    for message in split(datagram) {
        let message = message.and_then(|message| NetlinkMessage::parse(&NetlinkBuffer::new(&message.buffer)));
        let code = match message.map_err(malformed)?.payload {
            NetlinkPayload::InnerMessage(body) => {
                visit(body).ok_or_else(unexpected)?;
                continue;
            }
            // A dump that fails midway reports its error here.
            NetlinkPayload::Done(done) => done.code,
            NetlinkPayload::Error(error) => error.raw_code(),
            _ => return Err(unexpected()),
        };
        return match code {
            0 => Ok(true),
            _ => Err(io::Error::from_raw_os_error(code.saturating_neg())),
        };
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::{NLMSG_DONE, NLMSG_ERROR, NLMSG_OVERRUN};
    use netlink_packet_sock_diag::SockDiagMessage;

    use super::*;

    fn read_end(kind: u16, code: i32) -> io::Result<bool> {
        let mut header = NetlinkHeader::default();
        header.message_type = kind;
        header.length = (header.buffer_len() + size_of_val(&code)) as u32;
        let datagram = [&encode(&header)[..], &code.to_ne_bytes()].concat();
        read_response(&datagram, |_: SockDiagMessage| None)
    }

    #[test]
    fn response_ends_with_success_or_an_errno() {
        for kind in [NLMSG_DONE, NLMSG_ERROR] {
            assert!(read_end(kind, 0).unwrap());
            let error = read_end(kind, -libc::ENOENT).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::NotFound);
        }
        assert!(read_end(NLMSG_OVERRUN, 0).is_err());
    }
}
