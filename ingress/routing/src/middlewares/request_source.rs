//! Identifies the sender of a request by its address (`ipstrategy`), or by a header or the host name
//! (`sourcecriterion`). This follows Traefik's `pkg/ip/strategy.go` and `pkg/middlewares/extractor.go`.
//!
//! `X-Forwarded-For` is used only if the connection comes from a proxy in the setting
//! `skep.gateway.trusted-ips`. Any other client could write any address into that header.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;

use http::HeaderName;
use ipnet::IpNet;

use super::context::RequestContext;
use crate::forwarded::forwarded_hops;
use crate::label_problem::{LabelError, invalid};
use crate::labels::{Options, flag};
use crate::request::header_name;
use crate::rule::parse_network;

#[derive(Debug)]
pub enum Source {
    Address(IpStrategy),
    Header(HeaderName),
    Host,
}

/// How to determine the client's address.
#[derive(Debug, Default)]
pub struct IpStrategy {
    selector: AddressSelector,
    /// IPv6 addresses that share a prefix of this length count as one client.
    ipv6_bits: Option<u8>,
}

#[derive(Debug, Default)]
enum AddressSelector {
    /// The remote address of the connection.
    #[default]
    Peer,
    /// The n-th address from the end of `X-Forwarded-For`, starting at 1.
    Depth(usize),
    /// The last address in `X-Forwarded-For` that is in none of these networks.
    Excluding(Vec<IpNet>),
}

impl Source {
    /// Parses `sourcecriterion.*`. Returns `None` if the middleware has no such option.
    pub fn read(options: &Options<'_>) -> Result<Option<Source>, LabelError> {
        let header = options.non_empty("sourcecriterion.requestheadername");
        let by_host = options.flag("sourcecriterion.requesthost")?;
        let by_address = options.has("sourcecriterion.ipstrategy");
        match (by_address, header, by_host) {
            (false, None, false) => Ok(None),
            (true, None, false) => IpStrategy::read(options, "sourcecriterion.ipstrategy")
                .map(|strategy| Some(Source::Address(strategy))),
            (false, Some(name), false) => Ok(Some(Source::Header(header_name(name)?))),
            (false, None, true) => Ok(Some(Source::Host)),
            _ => Err(invalid!(
                "`sourcecriterion` can have only one of ipstrategy, requestheadername and requesthost"
            )),
        }
    }

    /// A keyed hash that identifies the request's source.
    pub fn key(&self, context: &RequestContext<'_>, keys: &RandomState) -> u64 {
        match self {
            // Without a valid address in the header, the proxy itself is the source.
            Source::Address(strategy) => {
                keys.hash_one(strategy.address(context).unwrap_or(context.request.client))
            }
            Source::Header(name) => keys.hash_one(context.header(name).map(|value| value.as_bytes())),
            Source::Host => keys.hash_one(context.request.host),
        }
    }
}

impl IpStrategy {
    /// Parses an IP strategy. `name` is the option's full name: `ipstrategy` or `sourcecriterion.ipstrategy`.
    pub fn read(options: &Options<'_>, name: &str) -> Result<IpStrategy, LabelError> {
        if options.text(name).is_some_and(|value| flag(value) == Ok(false)) {
            return Ok(IpStrategy::default());
        }
        let depth = options
            .number::<usize>(&format!("{name}.depth"))?
            .unwrap_or_default();
        let excluded = options.list(&format!("{name}.excludedips"));
        let ipv6_bits = options.number::<u8>(&format!("{name}.ipv6subnet"))?;
        if ipv6_bits.is_some_and(|bits| !(1..=128).contains(&bits)) {
            return Err(invalid!("`{name}.ipv6subnet` must be between 1 and 128"));
        }
        let selector = match (depth, excluded.is_empty()) {
            (0, true) => AddressSelector::Peer,
            (0, false) => AddressSelector::Excluding(
                excluded
                    .into_iter()
                    .map(parse_network)
                    .collect::<Result<_, _>>()?,
            ),
            (depth, _) => AddressSelector::Depth(depth),
        };
        Ok(IpStrategy { selector, ipv6_bits })
    }

    /// Returns the client's address. `None` if the strategy needs `X-Forwarded-For`, but the address is
    /// missing there or the peer is not trusted.
    pub fn address(&self, context: &RequestContext<'_>) -> Option<IpAddr> {
        let peer = context.request.client;
        let address = match &self.selector {
            AddressSelector::Peer => peer,
            _ if !context.trusted.contains(peer) => return None,
            AddressSelector::Depth(depth) => forwarded_hops(context.request.headers).nth(depth - 1)??,
            AddressSelector::Excluding(networks) => {
                let is_excluded = |address: IpAddr| networks.iter().any(|network| network.contains(&address));
                // An entry that is not an address ends the search.
                forwarded_hops(context.request.headers).find(|hop| !hop.is_some_and(is_excluded))??
            }
        };
        Some(self.grouped(address.to_canonical()))
    }

    fn grouped(&self, address: IpAddr) -> IpAddr {
        let network = self
            .ipv6_bits
            .filter(|_| address.is_ipv6())
            .and_then(|bits| IpNet::new(address, bits).ok());
        network.map_or(address, |network| network.network())
    }
}
