//! Hides the local Docker networks that represent the swarm's networks on this node. All network data from
//! the Engine passes through here. Replaces a local network's id with the swarm network's id in `docker ps`,
//! `docker inspect` and `docker events`, and finds a network by either id.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;
use skep_model::{NetworkAssignment, NetworkId, OVERLAY};

use super::dto::network::driver_name;

/// The overlays that this node knows, and their local networks.
pub struct LocalNetworks {
    /// Engine network id -> swarm network id.
    to_swarm: Arc<BTreeMap<String, NetworkId>>,
    /// The overlays by swarm network id. On a manager, these are all of the swarm's networks. On a worker,
    /// they are only the networks that are in use on that node.
    overlays: BTreeMap<NetworkId, NetworkAssignment>,
}

impl LocalNetworks {
    pub fn new(
        to_swarm: Arc<BTreeMap<String, NetworkId>>,
        overlays: BTreeMap<NetworkId, NetworkAssignment>,
    ) -> LocalNetworks {
        LocalNetworks { to_swarm, overlays }
    }

    /// Whether this node has no local networks, so that the Engine's responses need no rewriting.
    pub fn is_empty(&self) -> bool {
        self.to_swarm.is_empty()
    }

    pub fn overlays(&self) -> impl Iterator<Item = &NetworkAssignment> {
        self.overlays.values()
    }

    /// Returns the swarm id for a local network's Engine id.
    pub fn swarm_id(&self, engine_id: &str) -> Option<&str> {
        self.to_swarm.get(engine_id).map(NetworkId::as_str)
    }

    /// Returns the Engine id of an overlay's local network, if it exists on this node. `reference` is a swarm
    /// id or name.
    pub fn engine_id(&self, reference: &str) -> Option<String> {
        let overlay = self.find_exact(reference)?;
        let (engine_id, _) = self
            .to_swarm
            .iter()
            .find(|(_, swarm_id)| **swarm_id == overlay.network_id)?;
        Some(engine_id.clone())
    }

    /// Finds an overlay by full swarm id, name, or full Engine id.
    pub fn find_exact(&self, reference: &str) -> Option<&NetworkAssignment> {
        self.overlays
            .get(reference)
            .or_else(|| self.overlays.values().find(|overlay| overlay.name == reference))
            .or_else(|| self.overlays.get(self.swarm_id(reference)?))
    }

    /// Finds the overlay whose local network's id starts with `prefix`.
    pub fn by_engine_prefix(&self, prefix: &str) -> Option<&NetworkAssignment> {
        if prefix.is_empty() {
            return None;
        }
        let (_, swarm_id) = self
            .to_swarm
            .iter()
            .find(|(engine_id, _)| engine_id.starts_with(prefix))?;
        self.overlays.get(swarm_id)
    }

    /// Returns the overlays whose swarm id starts with `prefix`.
    pub fn by_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a NetworkAssignment> {
        self.overlays
            .values()
            .filter(move |overlay| overlay.network_id.starts_with(prefix))
    }

    /// Replaces the ids of local networks in `/containers/{id}/json`, or in an element of `/containers/json`.
    pub fn rewrite_container(&self, container: &mut Value) {
        if let Some(mode) = container.pointer_mut("/HostConfig/NetworkMode")
            && let Some(swarm_id) = mode.as_str().and_then(|mode| self.swarm_id(mode))
        {
            // Put the network's name in `NetworkMode`, not its id. Users specify a network by name, and
            // Docker shows the name for Swarm networks too.
            let name = self
                .overlays
                .get(swarm_id)
                .map_or(swarm_id, |overlay| overlay.name.as_str());
            *mode = Value::String(name.to_string());
        }
        let Some(networks) = container
            .pointer_mut("/NetworkSettings/Networks")
            .and_then(Value::as_object_mut)
        else {
            return;
        };
        for endpoint in networks.values_mut() {
            if let Some(id) = endpoint.get_mut("NetworkID")
                && let Some(swarm_id) = id.as_str().and_then(|id| self.swarm_id(id))
            {
                *id = Value::String(swarm_id.to_string());
            }
        }
    }

    /// Rewrites an Engine event. Returns false if the event must be hidden from clients, for example the
    /// creation or removal of a local network.
    pub fn rewrite_event(&self, event: &mut Value) -> bool {
        if event["Type"] != "network" {
            return true;
        }
        let Some(swarm_id) = event["Actor"]["ID"].as_str().and_then(|id| self.swarm_id(id)) else {
            return true;
        };
        let overlay = self.overlays.get(swarm_id);
        let driver = overlay.map_or(OVERLAY, driver_name).to_string();
        event["Actor"]["ID"] = Value::String(swarm_id.to_string());
        event["Actor"]["Attributes"]["type"] = Value::String(driver);
        event["Action"] == "connect" || event["Action"] == "disconnect"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn local_networks() -> LocalNetworks {
        let network = NetworkAssignment {
            network_id: "swarmid".into(),
            name: "app".to_string(),
            ..NetworkAssignment::default()
        };
        let to_swarm = BTreeMap::from([("e".repeat(64), "swarmid".into())]);
        let overlays = BTreeMap::from([("swarmid".into(), network)]);
        LocalNetworks::new(Arc::new(to_swarm), overlays)
    }

    #[test]
    fn containers_show_the_swarm_id() {
        let mut container = json!({
            "HostConfig": {"NetworkMode": "e".repeat(64)},
            "NetworkSettings": {"Networks": {
                "app": {"NetworkID": "e".repeat(64)}, "bridge": {"NetworkID": "b"},
            }},
        });
        local_networks().rewrite_container(&mut container);
        assert_eq!(container["HostConfig"]["NetworkMode"], "app");
        assert_eq!(
            container["NetworkSettings"]["Networks"]["app"]["NetworkID"],
            "swarmid"
        );
        assert_eq!(
            container["NetworkSettings"]["Networks"]["bridge"]["NetworkID"],
            "b"
        );
    }

    #[test]
    fn events_show_the_swarm_id() {
        let event =
            |action: &str| json!({"Type": "network", "Action": action, "Actor": {"ID": "e".repeat(64)}});
        let mut connect = event("connect");
        assert!(local_networks().rewrite_event(&mut connect));
        assert_eq!(connect["Actor"]["ID"], "swarmid");
        assert!(!local_networks().rewrite_event(&mut event("create")));
        let mut other = json!({"Type": "container", "Action": "start"});
        assert!(local_networks().rewrite_event(&mut other));
    }

    #[test]
    fn resolves_network_references() {
        let local_networks = local_networks();
        assert_eq!(local_networks.find_exact("app").unwrap().network_id, "swarmid");
        assert_eq!(
            local_networks.find_exact(&"e".repeat(64)).unwrap().network_id,
            "swarmid"
        );
        assert_eq!(local_networks.engine_id("app"), Some("e".repeat(64)));
        assert!(local_networks.find_exact("swarm").is_none());
        assert_eq!(local_networks.by_prefix("swarm").count(), 1);
    }
}
