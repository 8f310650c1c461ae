//! Hashes that all nodes must compute identically. They choose a client's row in a published port's table,
//! and rank the tasks in that row. Another hash chooses a substitute client port when a task could not
//! otherwise distinguish two connections.

use crate::Address;

/// Finalizer of splitmix64 (Steele et al., 2014): every input bit reaches every output bit.
#[inline(always)]
pub const fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Hashes a flow. The hash omits the dialed address, so that the client reaches the same task through every
/// node.
#[inline(always)]
pub fn flow_hash(seed: u64, client: &Address, client_port_be: u16, port_be: u16, protocol: u8) -> u64 {
    let w = &client.words_be;
    let high = ((u32::from_be(w[0]) as u64) << 32) | u32::from_be(w[1]) as u64;
    let low = ((u32::from_be(w[2]) as u64) << 32) | u32::from_be(w[3]) as u64;
    let ports = ((u16::from_be(client_port_be) as u64) << 32)
        | ((u16::from_be(port_be) as u64) << 16)
        | protocol as u64;
    mix(mix(mix(seed ^ high) ^ low) ^ ports)
}

/// Hashes only the client's address, for ports with `PublishedFlags::BY_CLIENT`. For IPv6, only the /64
/// prefix is hashed, because a host chooses addresses freely within it (RFC 8981).
#[inline(always)]
pub fn client_hash(seed: u64, client: &Address) -> u64 {
    let w = &client.words_be;
    let high = ((u32::from_be(w[0]) as u64) << 32) | u32::from_be(w[1]) as u64;
    // Recognise IPv4 clients, whose whole address must be hashed. In an IPv4-mapped address, the upper half
    // is 0. Behind NAT64, the client's IPv4 address is embedded in 64:ff9b::/96 (RFC 6052).
    let is_v4 = high == 0 || high == 0x0064_ff9b_0000_0000;
    let low = if is_v4 { u32::from_be(w[3]) as u64 } else { 0 };
    mix(mix(seed ^ high) ^ low)
}

/// Weight of a task in a row; the highest wins (rendezvous hashing, Thaler and Ravishankar 1998).
#[inline(always)]
pub const fn weight(seed: u64, row: u32, task_hash: u64) -> u64 {
    mix(task_hash ^ mix(seed.wrapping_add(row as u64)))
}

/// Maps a hash onto 0..count without a division. `count` 0 gives 0.
#[inline(always)]
pub const fn scale(hash: u64, count: u32) -> u32 {
    (((hash >> 32) * count as u64) >> 32) as u32
}

/// The number of SNAT ports to try if the client's own port is taken.
pub const SNAT_PORTS: u32 = 2;

/// Returns a substitute source port for a flow that would collide with another flow at the same task. The
/// port is below the ephemeral range (from 32768 on Linux, from 49152 in RFC 6335), so it is rarely taken. A
/// privileged port maps to a privileged port. Do not change this function: lookups of existing flows depend
/// on it.
#[inline(always)]
pub const fn snat_port(client_port_be: u16, dialed_be: u32, dialed_port_be: u16, number: u32) -> u16 {
    let client_port = u16::from_be(client_port_be) as u64;
    let ports = (client_port << 16) | u16::from_be(dialed_port_be) as u64;
    let hash = mix(mix(ports ^ ((number as u64) << 32)) ^ u32::from_be(dialed_be) as u64);
    let port = if client_port < 1024 {
        512 + scale(hash, 512)
    } else {
        1024 + scale(hash, 32768 - 1024)
    };
    (port as u16).to_be()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_never_change() {
        assert_eq!(mix(1), 0x5692_161d_100b_05e5);
        let client = Address::v4(u32::from_ne_bytes([192, 0, 2, 7]));
        let hash = flow_hash(42, &client, 50_000_u16.to_be(), 8080_u16.to_be(), 6);
        assert_eq!(
            hash,
            flow_hash(42, &client, 50_000_u16.to_be(), 8080_u16.to_be(), 6)
        );
        assert_eq!(hash, GOLDEN_FLOW);
        assert_eq!(weight(42, 17, 0x0123_4567_89ab_cdef), GOLDEN_WEIGHT);
    }

    #[test]
    fn a_client_is_an_ipv4_address_or_an_ipv6_network() {
        let hash = |words: [u32; 4]| {
            let words_be = words.map(u32::to_be);
            client_hash(42, &Address { words_be })
        };
        assert_eq!(hash([0, 0, 0xffff, 0xc000_0207]), GOLDEN_CLIENT);
        assert_ne!(hash([0, 0, 0xffff, 0xc000_0208]), GOLDEN_CLIENT);
        assert_eq!(hash([0x2001_0db8, 1, 2, 3]), hash([0x2001_0db8, 1, 4, 5]));
        assert_ne!(hash([0x2001_0db8, 1, 2, 3]), hash([0x2001_0db8, 2, 2, 3]));
        assert_ne!(hash([0x64_ff9b, 0, 0, 1]), hash([0x64_ff9b, 0, 0, 2]));
    }

    #[test]
    fn snat_ports_are_stable_and_keep_privilege_class() {
        let dialed = u32::from_ne_bytes([192, 0, 2, 1]);
        let placeholder =
            |port: u16, number| u16::from_be(snat_port(port.to_be(), dialed, 8080_u16.to_be(), number));
        assert_eq!([placeholder(50_000, 0), placeholder(50_000, 1)], GOLDEN_PORTS);
        for port in 0..=u16::MAX {
            let range = if port < 1024 { 512..1024 } else { 1024..32768 };
            assert!(range.contains(&placeholder(port, 0)) && range.contains(&placeholder(port, 1)));
        }
    }

    const GOLDEN_PORTS: [u16; 2] = [27893, 8860];
    const GOLDEN_CLIENT: u64 = 0xf7da_967d_7015_3bec;
    const GOLDEN_FLOW: u64 = 0xcdb6_1ad5_e3d3_79b9;
    const GOLDEN_WEIGHT: u64 = 0x250a_4a6c_e158_d587;

    #[test]
    fn scale_stays_in_range() {
        for hash in [0, 1, u64::MAX, u64::MAX / 2] {
            assert!(scale(hash, 7) < 7);
        }
        assert_eq!(scale(u64::MAX, 0), 0);
    }
}
