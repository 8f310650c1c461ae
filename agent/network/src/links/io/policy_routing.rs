//! Maintains Skep's routing rules and the table of copies through rtnetlink. `core/policy_routing.rs` says why.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteMessage, RouteMetric, RouteProtocol, RouteScope,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};
use rtnetlink::RouteMessageBuilder;

use crate::core::constants::{MESH_ADDRESS, RESOLVER, ROUTE_PROTOCOL};
use crate::links::core::interfaces::{NAME_PREFIX, Snapshot};
use crate::links::core::policy_routing::{
    ENDPOINT_TABLE, NextHop, OwnRule, OwnRules, Routes, Rule, TABLE, desired_rules, own_rules,
};
use crate::links::io::dump::dump;
use crate::links::io::netlink::{LinkError, Links, errno, netlink_error, unless_gone};
use crate::links::io::parse::read_hops;

const FAMILIES: [AddressFamily; 2] = [AddressFamily::Inet, AddressFamily::Inet6];
const OWN: RouteProtocol = RouteProtocol::Other(ROUTE_PROTOCOL);

impl Links {
    /// Adds, moves or removes Skep's rules, and updates [`TABLE`]. Reads the routes itself, because they may
    /// be newer than `snapshot`.
    ///
    /// # Errors
    /// The first request that the kernel refuses. A refused route does not hold back the others.
    pub async fn sync_policy_routing(&self, snapshot: &Snapshot) -> Result<(), LinkError> {
        let all = self.rules().await?;
        let mut result = Ok(());
        for family in FAMILIES {
            let rules = read_rules(&all, family);
            let desired = desired_rules(&rules, family == AddressFamily::Inet);
            let present = own_rules(&rules);
            let has_copies = |rules: &OwnRules| rules.iter().any(|(kind, _)| *kind == OwnRule::All);
            if has_copies(&desired) || has_copies(&present) {
                result = result.and(self.sync_table(snapshot, family, has_copies(&desired)).await);
            }
            for &(kind, priority) in desired.difference(&present) {
                let mut rule = rule_message(family, kind, priority);
                // When systemd-networkd starts, it deletes the rules of all other protocols.
                let protocol = RuleAttribute::Protocol(RouteProtocol::Kernel);
                rule.attributes.push(protocol);
                let added = self.handle.rule().add(rule).execute().await;
                added.map_err(netlink_error("add routing rule", &priority))?;
            }
            for &(kind, priority) in present.difference(&desired) {
                self.remove_rule(family, kind, priority).await?;
            }
        }
        result
    }

    /// Removes Skep's rules. The kernel removes the table's routes together with their interfaces.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub async fn remove_routing_rules(&self) -> Result<(), LinkError> {
        let all = self.rules().await?;
        for family in FAMILIES {
            for (kind, priority) in own_rules(&read_rules(&all, family)) {
                self.remove_rule(family, kind, priority).await?;
            }
        }
        Ok(())
    }

    /// Lists the rules of all families.
    async fn rules(&self) -> Result<Vec<RuleMessage>, LinkError> {
        let _guard = self.dump_lock.lock().await;
        match dump(|| {
            self.handle
                .rule()
                .dump()
                .match_family(AddressFamily::Unspec)
                .execute()
        })
        .await
        {
            // The kernel has no policy routing.
            Err(error) if errno(&error) == Some(libc::EOPNOTSUPP) => Ok(Vec::new()),
            listed => listed.map_err(netlink_error("list", "routing rules")),
        }
    }

    async fn remove_rule(
        &self,
        family: AddressFamily,
        kind: OwnRule,
        priority: u32,
    ) -> Result<(), LinkError> {
        let removed = self
            .handle
            .rule()
            .del(rule_message(family, kind, priority))
            .execute()
            .await;
        unless_gone(removed).map_err(netlink_error("remove routing rule", &priority))
    }

    /// Makes [`TABLE`] a copy of the main table's routes to Skep's interfaces and to aliases, or empties it.
    async fn sync_table(
        &self,
        snapshot: &Snapshot,
        family: AddressFamily,
        is_used: bool,
    ) -> Result<(), LinkError> {
        let all = self.routes(family).await?;
        let present = read_routes(&all, TABLE);
        let mut desired = read_routes(&all, libc::RT_TABLE_MAIN.into());
        desired.retain(|_, hop| {
            let link = snapshot.by_index(hop.ifindex);
            let is_own_link = link.is_some_and(|link| link.name.starts_with(NAME_PREFIX));
            is_used && (is_own_link || hop.gateway == Some(MESH_ADDRESS))
        });
        let mut result = Ok(());
        for (destination, hop) in &desired {
            if present.get(destination) != Some(hop) {
                let request = self.handle.route().replace(route_message(*destination, hop));
                let added = unless_gone(request.execute().await);
                result = result.and(added.map_err(netlink_error("copy the route to", destination)));
            }
        }
        for (destination, hop) in &present {
            if !desired.contains_key(destination) {
                let request = self.handle.route().del(route_message(*destination, hop));
                let removed = unless_gone(request.execute().await);
                result = result.and(removed.map_err(netlink_error("remove the route to", destination)));
            }
        }
        result
    }
}

fn read_rules(messages: &[RuleMessage], family: AddressFamily) -> Vec<Rule> {
    let read = |message: &RuleMessage| {
        let attributes = &message.attributes;
        let priority = attributes.iter().find_map(|attribute| match attribute {
            RuleAttribute::Priority(priority) => Some(*priority),
            _ => None,
        });
        Rule {
            // The kernel omits the priority 0.
            priority: priority.unwrap_or(0),
            own: OwnRule::ALL.into_iter().find(|kind| {
                let mut own = own_attributes(*kind).into_iter();
                own.all(|attribute| attributes.contains(&attribute))
            }),
        }
    };
    let of_family = messages.iter().filter(|message| message.header.family == family);
    of_family.map(read).collect()
}

/// The attributes that identify one of Skep's rules. Their tables are Skep's own.
fn own_attributes(kind: OwnRule) -> Vec<RuleAttribute> {
    let (table, selector) = match kind {
        OwnRule::All => (TABLE, None),
        OwnRule::Forwarded => (ENDPOINT_TABLE, Some(RuleAttribute::IifName("lo".to_string()))),
        OwnRule::FromResolver => (ENDPOINT_TABLE, Some(RuleAttribute::Source(RESOLVER.into()))),
    };
    [RuleAttribute::Table(table)]
        .into_iter()
        .chain(selector)
        .collect()
}

fn rule_message(family: AddressFamily, kind: OwnRule, priority: u32) -> RuleMessage {
    let mut message = RuleMessage::default();
    message.header.family = family;
    message.header.action = RuleAction::ToTable;
    match kind {
        OwnRule::All => {}
        // The host's own packets count as coming from `lo`.
        OwnRule::Forwarded => message.header.flags = RuleFlags::Invert,
        OwnRule::FromResolver => message.header.src_len = 32,
    }
    message.attributes = own_attributes(kind);
    message.attributes.push(RuleAttribute::Priority(priority));
    message
}

/// Returns Skep's routes in `table`.
fn read_routes(messages: &[RouteMessage], table: u32) -> Routes {
    let is_wanted = |route: &&RouteMessage| {
        route.header.protocol == OWN && route.attributes.contains(&RouteAttribute::Table(table))
    };
    messages.iter().filter(is_wanted).filter_map(read_route).collect()
}

fn read_route(route: &RouteMessage) -> Option<(IpNet, NextHop)> {
    let mut destination: Option<IpAddr> = None;
    let mut source = None;
    let mut mtu = None;
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => destination = Some((*address).into()),
            RouteAttribute::Destination(RouteAddress::Inet6(address)) => {
                destination = Some((*address).into())
            }
            RouteAttribute::PrefSource(RouteAddress::Inet(address)) => source = Some(*address),
            RouteAttribute::Metrics(metrics) => {
                mtu = metrics.iter().find_map(|metric| match metric {
                    RouteMetric::Mtu(mtu) => Some(*mtu),
                    _ => None,
                });
            }
            _ => {}
        }
    }
    let destination = IpNet::new(destination?, route.header.destination_prefix_length).ok()?;
    let (ifindex, gateway) = read_hops(route).pop()?;
    Some((
        destination,
        NextHop {
            ifindex,
            gateway,
            source,
            mtu,
        },
    ))
}

fn route_message(destination: IpNet, hop: &NextHop) -> RouteMessage {
    match destination {
        IpNet::V4(network) => {
            let mut route = RouteMessageBuilder::<Ipv4Addr>::new_static()
                .destination_prefix(network.addr(), network.prefix_len());
            route = match hop.gateway {
                Some(gateway) => route.gateway(gateway).onlink(),
                None => route.scope(RouteScope::Link),
            };
            if let Some(source) = hop.source {
                route = route.pref_source(source);
            }
            in_table(route, hop)
        }
        IpNet::V6(network) => {
            let route = RouteMessageBuilder::<Ipv6Addr>::new_static();
            in_table(
                route.destination_prefix(network.addr(), network.prefix_len()),
                hop,
            )
        }
    }
}

fn in_table<T>(route: RouteMessageBuilder<T>, hop: &NextHop) -> RouteMessage {
    let mut route = route
        .output_interface(hop.ifindex)
        .table_id(TABLE)
        .protocol(OWN)
        .build();
    let metrics = hop.mtu.map(|mtu| vec![RouteMetric::Mtu(mtu)]);
    route.attributes.extend(metrics.map(RouteAttribute::Metrics));
    route
}
