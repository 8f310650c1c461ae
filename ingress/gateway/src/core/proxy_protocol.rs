//! Parses the header of the PROXY protocol, versions 1 and 2, in which a TCP load balancer names the client.

use std::net::IpAddr;

use ppp::{v1, v2};

/// The max size of a header, including the extensions of version 2.
pub const MAX_LEN: usize = 4096;
const V1_PREFIX: &[u8] = b"PROXY ";
const V1_MAX_LEN: usize = 107;
/// The length of the fixed part of a version 2 header. Its last field is the length of the variable part.
const V2_FIXED_LEN: usize = 16;

/// The meaning of a connection's first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preamble {
    Incomplete,
    /// There is no header: the bytes belong to HTTP or TLS.
    Absent,
    /// A complete header of `len` bytes. `client` is `None` for a load balancer's health check.
    Header {
        len: usize,
        client: Option<IpAddr>,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the PROXY protocol header is too long")]
    TooLong,
    #[error(transparent)]
    V1(#[from] v1::BinaryParseError),
    #[error(transparent)]
    V2(#[from] v2::ParseError),
}

/// Parses the first bytes of a connection.
///
/// # Errors
/// Fails if the bytes begin like a header, but are not a valid one.
pub fn parse(bytes: &[u8]) -> Result<Preamble, Error> {
    if bytes.starts_with(V1_PREFIX) {
        parse_v1(bytes)
    } else if bytes.starts_with(v2::PROTOCOL_PREFIX) {
        parse_v2(bytes)
    } else if V1_PREFIX.starts_with(bytes) || v2::PROTOCOL_PREFIX.starts_with(bytes) {
        Ok(Preamble::Incomplete)
    } else {
        Ok(Preamble::Absent)
    }
}

fn parse_v1(bytes: &[u8]) -> Result<Preamble, Error> {
    let len = match bytes.iter().take(V1_MAX_LEN).position(|byte| *byte == b'\n') {
        Some(end) => end + 1,
        None if bytes.len() < V1_MAX_LEN => return Ok(Preamble::Incomplete),
        None => return Err(Error::TooLong),
    };
    let client = match v1::Header::try_from(&bytes[..len])?.addresses {
        v1::Addresses::Tcp4(addresses) => Some(addresses.source_address.into()),
        v1::Addresses::Tcp6(addresses) => Some(addresses.source_address.to_canonical()),
        v1::Addresses::Unknown => None,
    };
    Ok(Preamble::Header { len, client })
}

fn parse_v2(bytes: &[u8]) -> Result<Preamble, Error> {
    let Some(&[.., high, low]) = bytes.first_chunk::<V2_FIXED_LEN>() else {
        return Ok(Preamble::Incomplete);
    };
    let len = V2_FIXED_LEN + usize::from(u16::from_be_bytes([high, low]));
    if len > MAX_LEN {
        return Err(Error::TooLong);
    }
    let Some(bytes) = bytes.get(..len) else {
        return Ok(Preamble::Incomplete);
    };
    let header = v2::Header::try_from(bytes)?;
    let client = match (header.command, header.addresses) {
        (v2::Command::Proxy, v2::Addresses::IPv4(addresses)) => Some(addresses.source_address.into()),
        (v2::Command::Proxy, v2::Addresses::IPv6(addresses)) => Some(addresses.source_address.to_canonical()),
        _ => None,
    };
    Ok(Preamble::Header { len, client })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HEADERS: [(&[u8], &str); 6] = [
        (b"PROXY TCP4 192.0.2.1 192.0.2.2 1 80\r\n", "192.0.2.1"),
        (b"PROXY TCP6 2001:db8::1 ::1 1 80\r\n", "2001:db8::1"),
        (b"PROXY TCP6 ::ffff:192.0.2.1 ::1 1 80\r\n", "192.0.2.1"),
        (b"PROXY UNKNOWN\r\n", "none"),
        (
            b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x01\xc0\0\x02\x02\0\x01\0\x50",
            "192.0.2.1",
        ),
        (b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", "none"),
    ];

    #[test]
    fn header_may_be_split_anywhere() {
        for (header, client) in HEADERS {
            let len = header.len();
            let bytes = [header, b"\x16\x03\xff\r\n"].concat();
            for end in 0..=bytes.len() {
                let expected = match end < len {
                    true => Preamble::Incomplete,
                    false => Preamble::Header {
                        len,
                        client: client.parse().ok(),
                    },
                };
                assert_eq!(parse(&bytes[..end]).unwrap(), expected);
            }
        }
    }

    #[test]
    fn other_protocols_pass_and_invalid_headers_fail() {
        for other in ["PO", "PROP", "PRI ", "\x16", "\r\nGET"] {
            assert_eq!(parse(other.as_bytes()).unwrap(), Preamble::Absent);
        }
        let long = "PROXY UNKNOWN ".repeat(9);
        for invalid in [
            "PROXY / HTTP/1.1\r\n",
            &long,
            "\r\n\r\n\0\r\nQUIT\n\x21\x11\x7f\0",
        ] {
            assert!(parse(invalid.as_bytes()).is_err(), "{invalid:?}");
        }
    }

    proptest! {
        #[test]
        fn a_damaged_header_never_panics(nth in 0..HEADERS.len(), changes in prop::collection::vec(any::<(usize, u8)>(), 1..4)) {
            let mut bytes = HEADERS[nth].0.to_vec();
            let size = bytes.len();
            for (at, byte) in changes {
                bytes[at % size] = byte;
            }
            if let Ok(Preamble::Header { len, .. }) = parse(&bytes) {
                prop_assert!(len <= size);
            }
        }
    }
}
