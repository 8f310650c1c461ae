//! Chooses a node's addresses for `--force-new-cluster` and `skep swarm reconnect`. The node keeps a stored
//! address if this host has it, and replaces the addresses that belonged to a lost host. `address.rs` checks
//! the options, and `agent/node/src/core/replacement_address.rs` handles DHCP changes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use skep_model::recovery_requests::AddressOptions;

use super::address::{self, AddressError, Interface};
use super::nat_addresses::{Nat, local_address};

/// The value that the docker CLI sends if `--listen-addr` is not given.
const DEFAULT_LISTEN_ADDR: &str = "0.0.0.0:2377";

/// The addresses of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeAddresses {
    pub listen: SocketAddr,
    pub advertise: SocketAddr,
    pub data_path: IpAddr,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeAddressError {
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error(
        "this host does not have the node's address {0}, and {1}: name the new address with --advertise-addr"
    )]
    NoNewAddress(IpAddr, AddressError),
    #[error(
        "this host does not have the data path address {0}: name one of its addresses with --data-path-addr"
    )]
    DataPath(IpAddr),
}

/// Whether sockets of this host can be bound to the address.
pub fn is_local_address(address: IpAddr, interfaces: &[Interface]) -> bool {
    let on_interface = interfaces
        .iter()
        .any(|interface| interface.addresses.contains(&address));
    on_interface || address.is_loopback() || address.is_unspecified()
}

impl NodeAddresses {
    /// Whether the advertised address belongs to another host.
    ///
    /// An address behind NAT was never on a local interface (`was_on_nic` is false). Such an address counts
    /// as lost only if the local data path address is missing too.
    fn is_lost(&self, was_on_nic: bool, nat: Option<Nat>, interfaces: &[Interface]) -> bool {
        !is_local_address(self.advertise.ip(), interfaces)
            && (was_on_nic || !is_local_address(local_address(nat, self.data_path), interfaces))
    }

    /// Returns the node's new addresses. An address that belonged to a lost host is replaced by `preferred`,
    /// or else by the only address of this host.
    ///
    /// # Errors
    /// Fails if an option is invalid or missing. If the data path has its own address, that address is never
    /// replaced automatically.
    pub fn resolve(
        &self,
        options: &AddressOptions,
        was_on_nic: bool,
        nat: Option<Nat>,
        preferred: Option<IpAddr>,
        interfaces: &[Interface],
    ) -> Result<NodeAddresses, NodeAddressError> {
        let is_local = |address| is_local_address(address, interfaces);
        let named_listen = match options.listen.as_str() {
            "" | DEFAULT_LISTEN_ADDR => None,
            text => {
                let parsed = address::parse(text, self.listen.port(), interfaces);
                Some(SocketAddr::from(
                    parsed.map_err(|e| e.for_option(AddressError::Listen))?,
                ))
            }
        };
        let port = named_listen.unwrap_or(self.advertise).port();
        let advertise = if !options.advertise.is_empty() {
            let named = address::advertise(&options.advertise, port, interfaces);
            named.map_err(|e| e.for_option(AddressError::Unspecified))?.into()
        } else if self.is_lost(was_on_nic, nat, interfaces) {
            let listening = named_listen
                .map(|listen| listen.ip())
                .filter(|ip| !ip.is_unspecified());
            match listening.or(preferred) {
                Some(address) => SocketAddr::new(address, port),
                None => address::advertise("", port, interfaces)
                    .map_err(|error| NodeAddressError::NoNewAddress(self.advertise.ip(), error))?
                    .into(),
            }
        } else {
            SocketAddr::new(self.advertise.ip(), port)
        };
        // A listen or data path address that equaled the old advertised address moves to the new advertised
        // address, but only if this host has the new address.
        let follows = |address: IpAddr| address == self.advertise.ip() && is_local(advertise.ip());
        let listen = named_listen.unwrap_or_else(|| {
            let address = match self.listen.ip() {
                address if follows(address) => advertise.ip(),
                address if is_local(address) => address,
                _ => Ipv4Addr::UNSPECIFIED.into(),
            };
            SocketAddr::new(address, self.listen.port())
        });
        let data_path = match options.data_path.as_str() {
            "" if follows(self.data_path) => advertise.ip(),
            "" if self.data_path == self.advertise.ip() && !is_local(self.data_path) => advertise.ip(),
            "" => self.data_path,
            text => address::data_path(text, interfaces)?,
        };
        // Accept a non-local data path address only if the user specified it. Only the user knows whether
        // such an address is behind NAT or belonged to a lost host.
        let is_explicit =
            !options.data_path.is_empty() || (!options.advertise.is_empty() && data_path == advertise.ip());
        if !is_explicit && !is_local(local_address(nat, data_path)) {
            return Err(NodeAddressError::DataPath(data_path));
        }
        Ok(NodeAddresses {
            listen: address::listen_for(listen, advertise.ip()),
            advertise,
            data_path,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `stored` and the result list the listen, advertise and data path address. `options` has the same form,
    /// with `-` for an unset option.
    fn next(stored: &str, options: &str, host: &[&str]) -> Result<String, NodeAddressError> {
        let words: Vec<&str> = stored.split(' ').collect();
        let stored = NodeAddresses {
            listen: words[0].parse().unwrap(),
            advertise: words[1].parse().unwrap(),
            data_path: words[2].parse().unwrap(),
        };
        let mut words = options.split(' ').map(|word| word.replace('-', ""));
        let options = AddressOptions {
            listen: words.next().unwrap(),
            advertise: words.next().unwrap(),
            data_path: words.next().unwrap(),
        };
        let nic = |(number, address): (usize, &&str)| Interface {
            name: format!("eth{number}"),
            addresses: vec![address.parse().unwrap()],
        };
        let interfaces: Vec<Interface> = host.iter().enumerate().map(nic).collect();
        let was_on_nic = !stored.advertise.to_string().starts_with("203.");
        let nat = Nat {
            public: [203, 0, 113, 1].into(),
            local: [10, 0, 0, 1].into(),
            listen_port: 2377,
        };
        let next = stored.resolve(&options, was_on_nic, Some(nat), None, &interfaces)?;
        Ok(format!("{} {} {}", next.listen, next.advertise, next.data_path))
    }

    const USUAL: &str = "0.0.0.0:2377 10.0.0.1:2377 10.0.0.1";
    const NONE: &str = "0.0.0.0:2377 - -";

    #[test]
    fn valid_addresses_are_kept() {
        assert_eq!(next(USUAL, NONE, &["10.0.0.1", "10.1.0.1"]).unwrap(), USUAL);
        let translated = "10.0.0.1:4000 203.0.113.1:5000 10.0.0.1";
        assert_eq!(next(translated, NONE, &["10.0.0.1"]).unwrap(), translated);
    }

    #[test]
    fn new_host_uses_own_address_and_keeps_ports() {
        let moved = "0.0.0.0:2377 10.0.0.9:2377 10.0.0.9";
        assert_eq!(next(USUAL, NONE, &["10.0.0.9"]).unwrap(), moved);
        assert_eq!(next(USUAL, "- eth1 -", &["10.1.0.9", "10.0.0.9"]).unwrap(), moved);
        assert_eq!(
            next("10.0.0.1:4000 10.0.0.1:4000 10.0.0.1", NONE, &["10.0.0.9"]).unwrap(),
            "10.0.0.9:4000 10.0.0.9:4000 10.0.0.9"
        );
    }

    #[test]
    fn nat_address_must_be_explicit_on_new_host() {
        let public = "0.0.0.0:2377 203.0.113.1:2377 203.0.113.1";
        assert_eq!(next(public, NONE, &["10.0.0.1"]).unwrap(), public);
        assert_eq!(
            next(public, NONE, &["10.0.0.9"]).unwrap(),
            "0.0.0.0:2377 10.0.0.9:2377 10.0.0.9"
        );
        for stored in [public, USUAL] {
            assert_eq!(next(stored, "- 203.0.113.1 -", &["10.0.0.9"]).unwrap(), public);
        }
    }

    #[test]
    fn ambiguous_addresses_are_not_guessed() {
        let nics = ["10.0.0.9", "10.1.0.9"];
        assert!(matches!(
            next(USUAL, NONE, &nics),
            Err(NodeAddressError::NoNewAddress(..))
        ));
        let private = "0.0.0.0:2377 10.0.0.1:2377 10.1.0.1";
        assert!(matches!(
            next(private, "- eth0 -", &nics),
            Err(NodeAddressError::DataPath(_))
        ));
        assert_eq!(
            next(private, "- eth0 eth1", &nics).unwrap(),
            "0.0.0.0:2377 10.0.0.9:2377 10.1.0.9"
        );
    }
}
