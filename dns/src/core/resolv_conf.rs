//! Parses resolv.conf to find the upstream name servers, and limits how many are used. `io/upstream.rs`
//! queries them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};

/// The max number of name servers. Same as MAXNS in glibc and musl, which also ignore further servers.
const MAX_SERVERS: usize = 3;
const PORT: u16 = 53;

/// Returns the first three name servers of a resolv.conf, in order (resolv.conf(5)). Loopback servers are
/// kept, because the forwarder runs on the node itself. Invalid addresses are skipped.
///
/// `interface_index` looks up the interface name in a scoped IPv6 address, such as `fe80::1%eth0`.
pub fn parse_nameservers(
    resolv_conf: &str,
    interface_index: impl Fn(&str) -> Option<u32>,
) -> Vec<SocketAddr> {
    resolv_conf
        .lines()
        .filter_map(|line| {
            let mut fields = line.split_whitespace();
            fields.next().filter(|field| *field == "nameserver")?;
            parse_server(fields.next()?, &interface_index)
        })
        .take(MAX_SERVERS)
        .collect()
}

fn parse_server(text: &str, interface_index: impl Fn(&str) -> Option<u32>) -> Option<SocketAddr> {
    if let Some((address, scope)) = text.split_once('%') {
        let index = interface_index(scope).or_else(|| scope.parse().ok())?;
        return Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, index).into());
    }
    let address: IpAddr = text.parse().ok()?;
    // 0.0.0.0 means this host (RFC 1122 section 3.2.1.3).
    if address == Ipv4Addr::UNSPECIFIED {
        return Some((Ipv4Addr::LOCALHOST, PORT).into());
    }
    Some((address, PORT).into())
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
        assert_eq!(parse_nameservers(text, |_| None), expected);
    }

    #[test]
    fn scope_is_an_interface_name_or_index() {
        let text = "nameserver fe80::1%eth0\nnameserver fe80::2%gone\nnameserver fe80::3%4\n";
        let expected: Vec<SocketAddr> = ["[fe80::1%2]:53", "[fe80::3%4]:53"]
            .map(|text| text.parse().unwrap())
            .into();
        assert_eq!(
            parse_nameservers(text, |name| (name == "eth0").then_some(2)),
            expected
        );
    }
}
