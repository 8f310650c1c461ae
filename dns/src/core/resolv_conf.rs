//! Parses resolv.conf to find the upstream name servers, and limits how many are used. `io/upstream.rs`
//! queries them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The max number of name servers. Same as MAXNS in glibc and musl, which also ignore further servers.
const MAX_SERVERS: usize = 3;
const PORT: u16 = 53;

/// Returns the first three name servers of a resolv.conf, in order (resolv.conf(5)). Loopback servers are
/// kept, because the forwarder runs on the node itself. Scoped IPv6 addresses and invalid addresses are
/// skipped.
pub fn parse_nameservers(resolv_conf: &str) -> Vec<SocketAddr> {
    resolv_conf
        .lines()
        .filter_map(|line| {
            let mut fields = line.split_whitespace();
            fields.next().filter(|field| *field == "nameserver")?;
            fields.next()?.parse::<IpAddr>().ok()
        })
        // 0.0.0.0 means this host (RFC 1122 section 3.2.1.3).
        .map(|address| {
            if address == Ipv4Addr::UNSPECIFIED {
                Ipv4Addr::LOCALHOST.into()
            } else {
                address
            }
        })
        .map(|address| SocketAddr::new(address, PORT))
        .take(MAX_SERVERS)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_first_three_nameservers() {
        let text = "# nameserver 9.9.9.9\nsearch lan\nnameserver 192.0.2.1 # main\n nameserver\t::1\n\
                    nameserver fe80::1%eth0\nnameserver\nnameservers 1.1.1.1\nnameserver 0.0.0.0\n\
                    nameserver 192.0.2.4\n";
        let expected: Vec<SocketAddr> = ["192.0.2.1:53", "[::1]:53", "127.0.0.1:53"]
            .map(|text| text.parse().unwrap())
            .into();
        assert_eq!(parse_nameservers(text), expected);
    }
}
