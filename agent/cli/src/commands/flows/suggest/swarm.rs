//! Reads the parts of the swarm's state on which suggested labels depend.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skep_model::allow_list::ALL;
use skep_model::api::ingress::AllowLists;
use skep_model::api::policy::{PolicyEntry, PolicyList};

#[derive(Default)]
pub struct Swarm {
    pub rules: Vec<PolicyEntry>,
    pub services: BTreeSet<String>,
    /// For each published port, such as `80/tcp`, whether all services at that port have an allow list.
    pub published: BTreeMap<String, bool>,
}

impl Swarm {
    pub async fn fetch() -> anyhow::Result<Self> {
        let policy: PolicyList = skep_client::get("/skep/policy").await?;
        let services: Vec<Value> = skep_client::get("/services").await?;
        let lists: AllowLists = skep_client::get("/skep/ingress/allow").await?;
        Ok(Self::new(policy.rules, &services, &lists))
    }

    /// `services` are objects of Docker's API.
    pub fn new(rules: Vec<PolicyEntry>, services: &[Value], lists: &AllowLists) -> Self {
        let mut swarm = Self {
            rules,
            ..Self::default()
        };
        for service in services {
            let name = service["Spec"]["Name"].as_str().unwrap_or_default();
            let own = lists.services.iter().find(|list| list.service == name);
            let has_allow_list = *own.map_or(&lists.allow, |list| &list.allow) != [ALL];
            for port in service["Endpoint"]["Ports"].as_array().into_iter().flatten() {
                let protocol = port["Protocol"].as_str().unwrap_or("tcp");
                let port = format!("{}/{protocol}", port["PublishedPort"]);
                *swarm.published.entry(port).or_insert(true) &= has_allow_list;
            }
            swarm.services.insert(name.to_string());
        }
        swarm
    }

    pub fn rule(&self, service: &str, label: &str) -> Option<&PolicyEntry> {
        let mut rules = self.rules.iter();
        rules.find(|rule| rule.name == service && rule.label == label)
    }
}
