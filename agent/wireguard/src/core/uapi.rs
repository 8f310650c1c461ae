//! Encodes and parses the text protocol (UAPI) that configures user-space WireGuard devices.
//!
//! See <https://www.wireguard.com/xplatform/#configuration-protocol>.

use std::fmt::Display;

use super::device::{Change, DeviceStatus, KEEPALIVE_SECS, Peer};
use crate::key::{Bytes, PrivateKey};

/// The request for a device's complete state.
pub const GET: &str = "get=1\n\n";

/// Encodes the request that applies `change`.
pub fn encode_set(change: &Change) -> String {
    let mut text = "set=1\n".to_string();
    let mut line = |key: &str, value: &dyn Display| text.push_str(&format!("{key}={value}\n"));
    if let Some(key) = &change.private_key {
        line("private_key", &hex::encode(key.bytes()));
    }
    if let Some(port) = change.port {
        line("listen_port", &port);
    }
    for key in &change.remove {
        line("public_key", &hex::encode(key));
        line("remove", &true);
    }
    for (key, peer) in &change.put {
        line("public_key", &hex::encode(key));
        line("endpoint", &peer.endpoint);
        line("persistent_keepalive_interval", &KEEPALIVE_SECS);
        line("replace_allowed_ips", &true);
        line("allowed_ip", &format_args!("{}/32", peer.address));
    }
    text.push('\n');
    text
}

/// Returns the errno at the end of a response (0 for success), or `None` if the response has none.
pub fn parse_errno(response: &str) -> Option<i32> {
    response
        .lines()
        .find_map(|line| line.strip_prefix("errno=")?.parse().ok())
}

/// Parses the response to [`GET`].
pub fn parse_status(response: &str) -> DeviceStatus {
    let mut status = DeviceStatus::default();
    let mut peer: Option<(Bytes, Peer)> = None;
    for (key, value) in response.lines().filter_map(|line| line.split_once('=')) {
        let current = peer.as_mut();
        match key {
            "private_key" => {
                let bytes = from_hex(value).filter(|bytes| *bytes != [0; 32]);
                status.device.private_key = bytes.map(PrivateKey::new);
            }
            "listen_port" => status.device.port = value.parse().unwrap_or(0),
            "public_key" => {
                status.device.peers.extend(peer.take());
                peer = from_hex(value).map(|key| (key, Peer::unspecified()));
            }
            "endpoint" => {
                if let (Some((_, peer)), Ok(endpoint)) = (current, value.parse()) {
                    peer.endpoint = endpoint;
                }
            }
            "allowed_ip" => {
                if let (Some((_, peer)), Some(Ok(address))) =
                    (current, value.strip_suffix("/32").map(str::parse))
                {
                    peer.address = address;
                }
            }
            "last_handshake_time_sec" => {
                if let (Some((key, _)), Some(at)) = (current, value.parse().ok().filter(|at| *at != 0)) {
                    status.handshakes.insert(*key, at);
                }
            }
            _ => {}
        }
    }
    status.device.peers.extend(peer);
    status
}

#[derive(Debug, PartialEq, Eq)]
pub enum Request {
    Get,
    Set(Change),
}

/// Parses [`GET`] or the result of [`encode_set`]. Returns `None` for anything else, and for a truncated
/// request.
pub fn parse_request(request: &str) -> Option<Request> {
    if request == GET {
        return Some(Request::Get);
    }
    let mut change = Change::default();
    let mut peer = None;
    for line in request
        .strip_suffix("\n\n")?
        .strip_prefix("set=1")?
        .lines()
        .skip(1)
    {
        match line.split_once('=')? {
            ("private_key", value) => change.private_key = Some(PrivateKey::new(from_hex(value)?)),
            ("listen_port", value) => change.port = Some(value.parse().ok()?),
            ("public_key", value) => {
                let key = from_hex(value)?;
                change.put.insert(key, Peer::unspecified());
                peer = Some(key);
            }
            ("remove", "true") => {
                let key = peer.take()?;
                change.put.remove(&key);
                change.remove.push(key);
            }
            ("endpoint", value) => change.put.get_mut(&peer?)?.endpoint = value.parse().ok()?,
            ("allowed_ip", value) => {
                change.put.get_mut(&peer?)?.address = value.strip_suffix("/32")?.parse().ok()?;
            }
            // The device always behaves like this.
            ("replace_allowed_ips", "true") => {}
            ("persistent_keepalive_interval", value) if value.parse::<u16>() == Ok(KEEPALIVE_SECS) => {}
            _ => return None,
        }
    }
    Some(Request::Set(change))
}

/// Encodes a response. Only a successful [`GET`] has a status.
pub fn encode_response(status: Option<&DeviceStatus>, errno: i32) -> String {
    let mut text = String::new();
    let mut line = |key: &str, value: &dyn Display| text.push_str(&format!("{key}={value}\n"));
    if let Some(DeviceStatus { device, handshakes }) = status {
        if let Some(key) = &device.private_key {
            line("private_key", &hex::encode(key.bytes()));
        }
        line("listen_port", &device.port);
        for (key, peer) in &device.peers {
            line("public_key", &hex::encode(key));
            line("endpoint", &peer.endpoint);
            line("allowed_ip", &format_args!("{}/32", peer.address));
            line("last_handshake_time_sec", handshakes.get(key).unwrap_or(&0));
        }
    }
    line("errno", &errno);
    text.push('\n');
    text
}

pub fn from_hex(text: &str) -> Option<Bytes> {
    hex::FromHex::from_hex(text).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::Ipv4Addr;

    use super::*;

    fn key(byte: u8) -> String {
        format!("{byte:02x}").repeat(32)
    }

    #[test]
    fn encodes_change_as_uapi() {
        let peer = Peer {
            endpoint: "192.0.2.2:7948".parse().unwrap(),
            address: Ipv4Addr::new(248, 0, 0, 2),
        };
        let change = Change {
            private_key: Some(PrivateKey::new([0x48; 32])),
            port: Some(7947),
            remove: vec![[7; 32]],
            put: BTreeMap::from([([9; 32], peer)]),
        };
        let expected = format!(
            "set=1\nprivate_key={}\nlisten_port=7947\npublic_key={}\nremove=true\npublic_key={}\nendpoint=192.0.2.2:7948\n\
             persistent_keepalive_interval=25\nreplace_allowed_ips=true\nallowed_ip=248.0.0.2/32\n\n",
            key(0x48),
            key(7),
            key(9)
        );
        assert_eq!(encode_set(&change), expected);
        assert_eq!(parse_request(&expected), Some(Request::Set(change)));
        for length in 0..expected.len() {
            assert_eq!(parse_request(&expected[..length]), None, "{length} bytes");
        }
        assert_eq!(parse_request("set=1\nfwmark=1\n\n"), None);
    }

    #[test]
    fn parses_device_status() {
        let response = format!(
            "private_key={}\nlisten_port=7947\npublic_key={}\nendpoint=192.0.2.2:7947\npersistent_keepalive_interval=25\n\
             last_handshake_time_sec=1700000000\nlast_handshake_time_nsec=5\nrx_bytes=1\ntx_bytes=2\nallowed_ip=240.0.0.2/32\n\
             public_key={}\nallowed_ip=10.0.0.0/8\nlast_handshake_time_sec=0\nerrno=0\n",
            key(0x48),
            key(9),
            key(7)
        );
        let seen = parse_status(&response);
        assert_eq!(parse_errno(&response), Some(0));
        assert_eq!(seen.device.private_key, Some(PrivateKey::new([0x48; 32])));
        assert_eq!(seen.device.port, 7947);
        assert_eq!(seen.handshakes, BTreeMap::from([([9; 32], 1_700_000_000)]));
        assert_eq!(parse_status(&encode_response(Some(&seen), 0)), seen);
        let peers = seen.device.peers;
        assert_eq!(peers[&[9; 32]].address, Ipv4Addr::new(240, 0, 0, 2));
        assert_eq!(peers[&[7; 32]], Peer::unspecified());
        assert_eq!(parse_status("errno=0\n"), DeviceStatus::default());
    }

    #[test]
    fn keys_in_hexadecimal() {
        assert_eq!(from_hex(&key(0xaf)), Some([0xaf; 32]));
        assert_eq!(from_hex(&hex::encode([0x5e; 32])), Some([0x5e; 32]));
        for bad in ["", "af", &"g".repeat(64), &"a".repeat(63), &"a".repeat(66)] {
            assert_eq!(from_hex(bad), None, "{bad}");
        }
    }
}
