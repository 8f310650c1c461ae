//! Keeps the DNS answers of services without egress rules. Many programs resolve a name only once, so a
//! service's first rules must also allow the addresses that it has resolved before.
//!
//! The answers stay out of the data plane until then. There, they would expire although they are in use, and
//! would displace the addresses of services with rules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The max number of names of all services.
const MAX_NAMES: usize = 4096;
const MAX_NAMES_PER_SERVICE: usize = 256;
const MAX_ADDRESSES_PER_NAME: usize = 32;

#[derive(Debug, PartialEq, Eq)]
pub struct Answer {
    pub name: String,
    /// The newest address is last.
    pub addresses: Vec<IpAddr>,
}

#[derive(Debug, Default)]
pub struct EarlierAnswers {
    /// The answers by service identity, newest last.
    by_service: BTreeMap<u64, Vec<Answer>>,
    with_rules: BTreeSet<u64>,
}

impl EarlierAnswers {
    pub fn has_rules(&self, service: u64) -> bool {
        self.with_rules.contains(&service)
    }

    /// Adds an answer. At a limit, the service with the most names loses its oldest one.
    pub fn add(&mut self, service: u64, name: &str, addresses: impl Iterator<Item = IpAddr>) {
        let name = name.to_ascii_lowercase();
        let answers = self.by_service.entry(service).or_default();
        let mut answer = match answers.iter().position(|answer| answer.name == name) {
            Some(at) => answers.remove(at),
            None => Answer {
                name,
                addresses: Vec::new(),
            },
        };
        for address in addresses {
            answer.addresses.retain(|known| *known != address);
            if answer.addresses.len() == MAX_ADDRESSES_PER_NAME {
                answer.addresses.remove(0);
            }
            answer.addresses.push(address);
        }
        if answers.len() == MAX_NAMES_PER_SERVICE {
            answers.remove(0);
        }
        answers.push(answer);
        if self.by_service.values().map(Vec::len).sum::<usize>() > MAX_NAMES
            && let Some(largest) = self.by_service.values_mut().max_by_key(|answers| answers.len())
        {
            largest.remove(0);
            largest.shrink_to_fit();
            self.by_service.retain(|_, answers| !answers.is_empty());
        }
    }

    /// Sets the services that have egress rules. Removes and returns their answers.
    pub fn set_services_with_rules(&mut self, services: BTreeSet<u64>) -> Vec<(u64, Vec<Answer>)> {
        self.with_rules = services;
        let services = self.with_rules.iter();
        services
            .filter_map(|service| self.by_service.remove_entry(service))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(last: std::ops::Range<u8>) -> impl Iterator<Item = IpAddr> {
        last.map(|last| IpAddr::from([203, 0, 113, last]))
    }

    #[test]
    fn the_first_rules_get_the_newest_addresses_of_each_name_once() {
        let mut answers = EarlierAnswers::default();
        answers.add(1, "once.test", addresses(0..1));
        answers.add(1, "cdn.test", addresses(0..30));
        answers.add(1, "CDN.test", addresses(20..40));
        answers.add(2, "other.test", addresses(0..1));
        let expected = [("once.test", 0..1), ("cdn.test", 8..40)].map(|(name, last)| Answer {
            name: name.to_string(),
            addresses: addresses(last).collect(),
        });
        assert_eq!(
            answers.set_services_with_rules([1].into()),
            [(1, Vec::from(expected))]
        );
        assert!(answers.has_rules(1) && !answers.has_rules(2));
        assert!(answers.set_services_with_rules([1].into()).is_empty());
    }

    #[test]
    fn many_names_do_not_displace_those_of_a_quiet_service() {
        let mut answers = EarlierAnswers::default();
        answers.add(0, "once.test", addresses(0..1));
        for service in 1..=17 {
            for number in 0..300 {
                answers.add(service, &format!("{number}.test"), addresses(0..1));
            }
            assert!(answers.by_service[&service].len() <= MAX_NAMES_PER_SERVICE);
        }
        assert_eq!(
            answers.by_service.values().map(Vec::len).sum::<usize>(),
            MAX_NAMES
        );
        assert_eq!(answers.by_service[&0].len(), 1);
    }
}
