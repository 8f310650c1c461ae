//! The networks `host` and `bridge`, which every node has and services can use (`--network host`). They are not stored: their
//! ids are the same in every swarm, and nothing is allocated for them.
//!
//! In Docker: moby daemon/libnetwork/cnmallocator, `PredefinedNetworks`.

use std::collections::BTreeMap;

use super::network::NetworkSpec;
use super::object::Network;

/// Label by which clients tell them from others.
pub const PREDEFINED_LABEL: &str = "com.docker.swarm.predefined";
/// Id and name, which is the driver's, too.
const PREDEFINED: [(&str, &str); 2] = [
    ("000000000000000000000host", "host"),
    ("0000000000000000000bridge", "bridge"),
];

/// What the nodes call the network, if it is one of theirs.
pub fn predefined_name(id: &str) -> Option<&'static str> {
    let found = PREDEFINED.iter().find(|(own, _)| *own == id);
    found.map(|(_, name)| *name)
}

/// The network by id or name, as if it was a record.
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
        id: id.to_string(),
        spec,
        ..Network::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_ids_and_names_are_found() {
        for (id, name) in PREDEFINED {
            assert_eq!(id.len(), 25);
            assert_eq!(predefined(name).map(|n| n.id), Some(id.to_string()));
            assert_eq!(predefined_name(id), Some(name));
        }
        assert!(predefined("app").is_none() && predefined_name("host").is_none());
    }
}
