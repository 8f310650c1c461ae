//! A set of client addresses, IPv4 and IPv6, with the set operations that firewall rules need.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressSet {
    v4: Ranges,
    v6: Ranges,
}

/// Inclusive address ranges as (first, last). They are sorted, and neither overlap nor touch.
type Ranges = Vec<(u128, u128)>;

impl AddressSet {
    fn all() -> AddressSet {
        let v4 = AddressSet::range(Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::BROADCAST.into());
        let v6 = AddressSet::range(Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::from(u128::MAX).into());
        v4.union(&v6)
    }

    /// Returns the addresses from `first` to `last`. The set is empty if their families differ, or if `last`
    /// is lower than `first`.
    fn range(first: IpAddr, last: IpAddr) -> AddressSet {
        let mut clients = AddressSet::default();
        match (first, last) {
            _ if first > last => {}
            (IpAddr::V4(first), IpAddr::V4(last)) => {
                clients.v4.push((first.to_bits().into(), last.to_bits().into()))
            }
            (IpAddr::V6(first), IpAddr::V6(last)) => clients.v6.push((first.to_bits(), last.to_bits())),
            _ => {}
        }
        clients
    }

    pub fn from_networks(networks: impl IntoIterator<Item = IpNet>) -> AddressSet {
        let mut v4 = Ranges::new();
        let mut v6 = Ranges::new();
        for network in networks {
            let block = AddressSet::range(network.network(), network.broadcast());
            v4.extend(block.v4);
            v6.extend(block.v6);
        }
        AddressSet {
            v4: merged(v4),
            v6: merged(v6),
        }
    }

    /// Converts the value of `skep.ingress.allow`. An empty list allows all addresses.
    pub fn from_allow_list(list: &[IpNet]) -> AddressSet {
        match list {
            [] => AddressSet::all(),
            list => AddressSet::from_networks(list.iter().copied()),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.v4.is_empty() && self.v6.is_empty()
    }

    pub fn union(&self, other: &AddressSet) -> AddressSet {
        AddressSet {
            v4: merged([self.v4.as_slice(), &other.v4].concat()),
            v6: merged([self.v6.as_slice(), &other.v6].concat()),
        }
    }

    pub fn difference(&self, other: &AddressSet) -> AddressSet {
        AddressSet {
            v4: difference(&self.v4, &other.v4),
            v6: difference(&self.v6, &other.v6),
        }
    }

    pub fn intersection(&self, other: &AddressSet) -> AddressSet {
        self.difference(&self.difference(other))
    }

    /// The shortest list of networks that covers exactly these addresses.
    pub fn networks(&self) -> Vec<IpNet> {
        let v4 = self
            .v4
            .iter()
            .flat_map(|range| cidr_blocks(*range, Ipv4Addr::BITS));
        let v4 = v4.map(|(first, length)| (IpAddr::from(Ipv4Addr::from(first as u32)), length));
        let v6 = self
            .v6
            .iter()
            .flat_map(|range| cidr_blocks(*range, Ipv6Addr::BITS));
        let v6 = v6.map(|(first, length)| (IpAddr::from(Ipv6Addr::from(first)), length));
        v4.chain(v6)
            .flat_map(|(first, length)| IpNet::new(first, length))
            .collect()
    }
}

fn merged(mut ranges: Ranges) -> Ranges {
    ranges.sort_unstable();
    let mut result = Ranges::new();
    for (first, last) in ranges {
        match result.last_mut() {
            Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
            _ => result.push((first, last)),
        }
    }
    result
}

fn difference(ranges: &[(u128, u128)], holes: &[(u128, u128)]) -> Ranges {
    let mut result = Ranges::new();
    for &(first, last) in ranges {
        let mut rest = Some(first);
        let near = &holes[holes.partition_point(|(_, end)| *end < first)..];
        for &(start, end) in near.iter().take_while(|(start, _)| *start <= last) {
            result.extend(rest.filter(|rest| *rest < start).map(|rest| (rest, start - 1)));
            rest = end.checked_add(1);
        }
        result.extend(rest.filter(|rest| *rest <= last).map(|rest| (rest, last)));
    }
    result
}

/// Splits a range into CIDR blocks, and returns the first address and prefix length of each. `bits` is the
/// width of an address.
fn cidr_blocks((first, last): (u128, u128), bits: u32) -> Vec<(u128, u8)> {
    let end_of =
        |start: u128, host_bits: u32| start | u128::MAX.checked_shr(u128::BITS - host_bits).unwrap_or(0);
    let mut next = Some(first);
    let mut blocks = Vec::new();
    while let Some(start) = next.filter(|start| *start <= last) {
        let mut sizes = (0..=start.trailing_zeros().min(bits)).rev();
        let host_bits = sizes.find(|size| end_of(start, *size) <= last).unwrap_or(0);
        blocks.push((start, (bits - host_bits) as u8));
        next = end_of(start, host_bits).checked_add(1);
    }
    blocks
}

#[cfg(test)]
mod tests {
    use skep_model::allow_list::parse;

    use super::*;

    fn clients(label: &str) -> AddressSet {
        AddressSet::from_allow_list(&parse(label).unwrap())
    }

    #[test]
    fn lists_of_networks_are_as_short_as_possible() {
        let merged = clients("10.0.0.0/9,10.128.0.0/9,10.1.2.3");
        assert_eq!(merged.networks(), parse("10.0.0.0/8").unwrap());
        let rest = clients("all").difference(&clients("64.0.0.0/2,::/1"));
        assert_eq!(rest.networks(), parse("0.0.0.0/2,128.0.0.0/1,8000::/1").unwrap());
        assert!(clients("all").difference(&clients("0.0.0.0/0,::/0")).is_empty());
    }

    /// Compares the operations with those on bits, for all subsets of the last six IPv6 addresses, where sums
    /// overflow.
    #[test]
    fn set_operations_match_bitmap_model() {
        let set = |bits: u8| {
            let members = (0..6u8).filter(|bit| bits & (1u8 << bit) != 0);
            AddressSet::from_networks(
                members.map(|bit| IpAddr::from(Ipv6Addr::from(u128::MAX - u128::from(bit))).into()),
            )
        };
        for (one, other) in (0..64).flat_map(|one| (0..64).map(move |other| (one, other))) {
            assert_eq!(set(one).union(&set(other)), set(one | other));
            assert_eq!(set(one).intersection(&set(other)), set(one & other));
            assert_eq!(set(one).difference(&set(other)), set(one & !other));
            assert_eq!(AddressSet::from_networks(set(one).networks()), set(one));
        }
    }
}
