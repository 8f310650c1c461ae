//! The networks `host` and `bridge`, which every node has and services can use (`--network host`). They are
//! not stored: their ids are the same in every swarm, and nothing is allocated for them.
//!
//! Docker's equivalent is `PredefinedNetworks` in moby daemon/libnetwork/cnmallocator.

use std::collections::BTreeMap;

use crate::NetworkId;
use crate::network_spec::NetworkSpec;
use crate::object::Network;

/// The label by which clients recognize predefined networks.
pub const PREDEFINED_LABEL: &str = "com.docker.swarm.predefined";
/// The id and name of each predefined network. A network's driver has the same name as the network.
const PREDEFINED: [(&str, &str); 2] = [
    ("000000000000000000000host", "host"),
    ("0000000000000000000bridge", "bridge"),
];

/// The name of the predefined network with this id, if there is such a network.
pub fn predefined_name(id: &NetworkId) -> Option<&'static str> {
    let found = PREDEFINED
        .iter()
        .find(|(network_id, _)| *network_id == id.as_str());
    found.map(|(_, name)| *name)
}

/// A record for the predefined network with this id or name.
pub fn predefined(reference: &str) -> Option<Network> {
    let (id, name) = PREDEFINED
        .iter()
        .find(|(id, name)| [id, name].contains(&&reference))?;
    let spec = NetworkSpec {
        name: name.to_string(),
        labels: BTreeMap::from([(PREDEFINED_LABEL.to_string(), "true".to_string())]),
        driver: name.to_string(),
        ..NetworkSpec::default()
    };
    Some(Network {
        id: (*id).into(),
        spec,
        ..Network::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_names_resolve_to_each_other() {
        for (id, name) in PREDEFINED {
            assert_eq!(id.len(), 25);
            assert_eq!(predefined(name).map(|n| n.id.into()), Some(id.to_string()));
            assert_eq!(predefined_name(&id.into()), Some(name));
        }
        assert!(predefined("app").is_none() && predefined_name(&"host".into()).is_none());
    }
}
