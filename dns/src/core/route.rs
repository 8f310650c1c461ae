//! Chooses where a container's query is forwarded.
//!
//! A container can forge every response that passes through its network namespace. A response for a name in
//! the container's egress rules opens addresses, so the node must send that query itself.

use std::net::SocketAddr;

use crate::table::{Client, ContainerResolver};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route<'a> {
    /// The node queries its own name servers.
    NodeServers,
    /// The node queries these name servers of the client's service.
    ServiceServers(&'a [SocketAddr]),
    /// The query is sent from inside the container.
    Container(&'a ContainerResolver),
}

impl<'a> Route<'a> {
    /// The route of the client's query for `name`.
    pub fn of(client: &'a Client, name: &str) -> Self {
        let Some(resolver) = &client.resolver else {
            return Self::NodeServers;
        };
        let egress = client.egress.as_ref();
        let is_listed = egress.is_some_and(|egress| egress.matching(name).next().is_some());
        // The node sends no queries for a container that has only internal networks.
        if !is_listed || client.internal_only {
            Self::Container(resolver)
        } else if client.name_servers.is_empty() {
            Self::NodeServers
        } else {
            Self::ServiceServers(&client.name_servers)
        }
    }

    /// Whether the client cannot forge the response.
    pub fn is_trusted(self) -> bool {
        !matches!(self, Self::Container(_))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::core::egress::Egress;

    #[test]
    fn only_the_node_resolves_listed_names() {
        let servers = [SocketAddr::from(([203, 0, 113, 53], 53))];
        let resolver = ContainerResolver {
            namespace: "/n/a".into(),
            address: SocketAddr::from(([127, 0, 0, 11], 53)),
        };
        let mut client = Client {
            resolver: Some(resolver.clone()),
            name_servers: servers.to_vec(),
            egress: Some(Arc::new(Egress {
                patterns: vec![("api.test".into(), 1)],
                ..Egress::default()
            })),
            ..Client::default()
        };
        assert_eq!(Route::of(&client, "API.test"), Route::ServiceServers(&servers));
        assert_eq!(Route::of(&client, "other.test"), Route::Container(&resolver));
        client.name_servers.clear();
        assert_eq!(Route::of(&client, "api.test"), Route::NodeServers);
        client.internal_only = true;
        assert!(!Route::of(&client, "api.test").is_trusted());
    }
}
