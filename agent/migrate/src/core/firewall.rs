//! Finds the services for which the user must say who may connect, with the option `--allow`.
//!
//! The connections that hosts forward to each other during a migration bypass `DOCKER-USER`. Only an allow
//! list protects a port then. Skep does not interpret the chain's rules, so it cannot derive that list.

use serde::{Deserialize, Serialize};
use skep_migrate_common::allow_rule::AllowRule;
use skep_model::allow_list;
use skep_network::firewall::core::foreign_rules;

use super::swarmkit::{OldService, OldSwarm};

/// The firewall and routing configuration of one host, as raw command output.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRules {
    /// The host's name, for the plan.
    pub host: String,
    /// The output of `iptables-save -t filter`, once for each variant of iptables that is in use.
    pub filters: Vec<String>,
    /// The output of `ip -6 -oneline route show table all`.
    pub routes_v6: String,
    /// The containers that keep Skep from replacing `docker_gwbridge`.
    pub bridge_containers: Vec<String>,
}

impl HostRules {
    /// The administrator's rules in `DOCKER-USER`.
    pub fn user_rules(&self) -> Vec<&str> {
        let rules = self.filters.iter().map(String::as_str);
        rules.flat_map(foreign_rules::in_docker_user).collect()
    }
}

/// The plan's lines about the hosts' firewalls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Firewall {
    /// The administrator's rules in `DOCKER-USER`, grouped by host.
    pub rules: Vec<String>,
    /// The allow lists that the options set.
    pub allow_lists: Vec<String>,
    /// The services that need `--allow`. The migration must not start while there are any.
    pub unresolved: Vec<String>,
}

/// Checks the `--allow` options against the rules of `hosts`. If any host has rules, each service with
/// published ports needs an allow list: from an option, or from its own label.
pub fn check(old: &OldSwarm, hosts: &[HostRules], allowed: &[AllowRule]) -> Firewall {
    let mut firewall = Firewall::default();
    for host in hosts {
        let rules = host.user_rules();
        if !rules.is_empty() {
            firewall.rules.push(format!("on {}:", host.host));
            firewall
                .rules
                .extend(rules.iter().map(|rule| format!("  {rule}")));
        }
    }
    for rule in allowed {
        let subject = rule.service.as_deref().unwrap_or("the default for all services");
        let line = format!("{subject}: {}={}", allow_list::LABEL, rule.networks);
        firewall.allow_lists.push(line);
    }
    if !firewall.rules.is_empty() {
        let open = old.services.iter();
        let open = open.filter(|service| !service.ports.is_empty() && !has_allow_list(service, allowed));
        firewall.unresolved = open
            .map(|service| {
                format!(
                    "{0}: pass --allow {0}=NETWORKS, or --allow {0}=all",
                    service.spec.name
                )
            })
            .collect();
        firewall.unresolved.sort();
    }
    firewall
}

fn has_allow_list(service: &OldService, allowed: &[AllowRule]) -> bool {
    let applies = |rule: &AllowRule| {
        rule.service
            .as_ref()
            .is_none_or(|name| *name == service.spec.name)
    };
    let label = service.spec.labels.get(allow_list::LABEL);
    allowed.iter().any(applies) || label.is_some_and(|label| allow_list::parse(label).is_ok())
}
