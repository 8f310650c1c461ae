//! The names by which managers, nodes and commands recognize the gateway's service.

/// The gateway's image. The service that uses this image is the gateway. Nodes build the image themselves.
pub const IMAGE: &str = "skep-own:gateway";
/// The name of the gateway's service.
pub const NAME: &str = "skep-gateway";

/// The error text for a service that has a route but is on no overlay network.
pub fn no_network_error(service: &str) -> String {
    format!("service {service} is on no overlay network: add one with 'docker service update --network-add'")
}
