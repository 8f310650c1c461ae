//! The types of label values. Each type has one parser, so a spelling that one label accepts is valid for all
//! labels of that type.

use std::net::IpAddr;

use skep_model::ip_networks::parse_networks;
use skep_model::{
    InvalidValue, Nanos, address_ports, compose_names, device_label, duration, invalid, parse_ip,
    policy_rules,
};

use crate::constraint;
use crate::cron_schedule::{Schedule, find_zone};

#[derive(Clone, Copy, Debug)]
pub enum Type {
    /// Only the label's keywords are valid.
    Keyword,
    Bool,
    /// An integer between a min and a max, inclusive.
    Number(u32, u32),
    /// A duration between a min and a max, inclusive.
    Duration(&'static str, &'static str),
    AnyDuration,
    /// An IP address. A prefix length is ignored.
    Address,
    Addresses,
    Networks,
    /// See [`policy_rules`].
    IngressRules,
    EgressRules,
    ServiceNames,
    /// Placement constraints, separated by commas.
    Constraints,
    /// Device paths and CDI names, separated by commas.
    Devices,
    /// See [`address_ports`].
    AddressPorts,
    /// Pairs of a service and an alias, separated by commas.
    Links,
    Schedule,
    TimeZone,
    /// Free text, or a syntax that the code which reads the label validates itself.
    Text,
}

impl Type {
    pub(super) fn check(self, keywords: &[&str], text: &str) -> Result<(), InvalidValue> {
        let is_valid = match self {
            _ if keywords.contains(&text) => true,
            Type::Keyword => false,
            Type::Bool => text.parse::<bool>().is_ok(),
            Type::Number(min, max) => text.parse().is_ok_and(|number| (min..=max).contains(&number)),
            Type::Duration(..) | Type::AnyDuration => self.duration(text).is_some(),
            Type::Address => parse_ip(text).is_some(),
            Type::Addresses => text.split(',').all(|part| part.trim().parse::<IpAddr>().is_ok()),
            Type::Networks => return parse_networks(text).map(drop),
            Type::IngressRules => return policy_rules::parse_ingress(text).map(drop),
            Type::EgressRules => return policy_rules::parse_egress(text).map(drop),
            Type::ServiceNames => return policy_rules::check_service_names(text),
            Type::Constraints => return constraint::parse_list(text).map(drop),
            Type::Devices => return device_label::parse(text).map(drop),
            Type::AddressPorts => return address_ports::parse(text).map(drop),
            Type::Links => return compose_names::parse_links(text).map(drop),
            Type::Schedule if keywords.is_empty() => return Schedule::parse(text, "").map(drop),
            Type::Schedule => {
                let explain = |reason| invalid!("expected {}: {reason}", self.describe(keywords));
                return Schedule::parse(text, "").map(drop).map_err(explain);
            }
            Type::TimeZone => return find_zone(text).map(drop),
            Type::Text => true,
        };
        is_valid
            .then_some(())
            .ok_or_else(|| invalid!("expected {}", self.describe(keywords)))
    }

    /// Parses a duration within the type's limits.
    pub(super) fn duration(self, text: &str) -> Option<Nanos> {
        let value = duration::parse(text)?;
        match self {
            Type::Duration(min, max) => (duration::parse(min)?..=duration::parse(max)?)
                .contains(&value)
                .then_some(value),
            _ => Some(value),
        }
    }

    /// Lists the valid values for users.
    pub(super) fn describe(self, keywords: &[&str]) -> String {
        let values = match self {
            Type::Keyword => "",
            Type::Bool => "true or false",
            Type::Number(min, max) => &format!("a number from {min} to {max}"),
            Type::Duration(min, max) => &format!("a duration from {min} to {max}"),
            Type::AnyDuration => "a duration such as 10m",
            Type::Address => "an address such as 192.168.50.100",
            Type::Addresses => "addresses such as 203.0.113.7,2001:db8::7",
            Type::Networks => "networks such as 10.0.0.0/8,192.168.1.7",
            Type::IngressRules => "clients such as web,worker:5432,stack/shop",
            Type::EgressRules => "destinations such as internet,10.0.0.0/8:5432,api.example.com:443",
            Type::ServiceNames => "names of services, separated by commas",
            Type::Constraints => "constraints such as node.labels.zone!=dmz, separated by commas",
            Type::Devices => "devices such as /dev/ttyUSB0:/dev/zigbee:rw,nvidia.com/gpu=all",
            Type::AddressPorts => "ports such as 127.0.0.1:3000:80,192.168.1.5:53:53/udp",
            Type::Links => "links such as shop_db:database",
            Type::Schedule => "a schedule",
            Type::TimeZone => "a time zone such as Europe/Berlin",
            Type::Text => "text",
        };
        let mut choices = [keywords, &[values]].concat();
        choices.retain(|choice| !choice.is_empty());
        match choices.split_last() {
            Some((last, others)) if !others.is_empty() => format!("{} or {last}", others.join(", ")),
            _ => choices.concat(),
        }
    }
}
