//! Tracks which generic resources, such as GPUs (`--generic-resource`), are still free on each node. Chooses
//! the resources for a task. `control/model/src/spec/generic_resource.rs` defines their JSON form.
//!
//! In Swarm: swarmkit api/genericresource.

use std::collections::BTreeMap;

use skep_model::*;

/// The unused resources of one node, by kind.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ResourcePool(BTreeMap<String, Available>);

#[derive(Clone, Debug, PartialEq)]
enum Available {
    Amount(i64),
    /// The free named resources, in the order in which the Engine lists them.
    Names(Vec<String>),
}

impl ResourcePool {
    /// Creates a pool in which all of the node's resources are free.
    pub fn new(resources: &[GenericResource]) -> ResourcePool {
        let mut pool = BTreeMap::new();
        for resource in resources {
            let kind = resource.kind.clone();
            match &resource.name {
                None => {
                    pool.insert(kind, Available::Amount(resource.amount));
                }
                Some(name) => match pool.entry(kind).or_insert_with(|| Available::Names(Vec::new())) {
                    Available::Names(names) => names.push(name.clone()),
                    Available::Amount(_) => {}
                },
            }
        }
        ResourcePool(pool)
    }

    /// The free amount of one kind, or the number of its free named resources.
    pub fn free(&self, kind: &str) -> i64 {
        match self.0.get(kind) {
            Some(Available::Amount(left)) => *left,
            Some(Available::Names(names)) => i64::try_from(names.len()).unwrap_or(i64::MAX),
            None => 0,
        }
    }

    /// Whether the free resources cover a task's requests. Each request is either for an amount of one kind,
    /// or for a named resource.
    pub fn has_enough(&self, requests: &[GenericResource]) -> bool {
        let totals = total_by_kind(requests);
        requests
            .iter()
            .all(|request| match (self.0.get(&request.kind), &request.name) {
                (Some(Available::Amount(left)), None) => totals[request.kind.as_str()] <= *left,
                (Some(Available::Names(names)), Some(name)) => names.contains(name),
                (Some(Available::Names(names)), None) => {
                    let named = requests
                        .iter()
                        .filter(|a| a.kind == request.kind && a.name.is_some());
                    usize::try_from(totals[request.kind.as_str()])
                        .is_ok_and(|n| n + named.count() <= names.len())
                }
                (Some(Available::Amount(_)), Some(_)) | (None, _) => false,
            })
    }

    /// Whether the specific resources that were assigned to a task are all still free.
    pub fn has(&self, assigned: &[GenericResource]) -> bool {
        let totals = total_by_kind(assigned);
        assigned
            .iter()
            .all(|resource| match (self.0.get(&resource.kind), &resource.name) {
                (Some(Available::Amount(left)), None) => totals[resource.kind.as_str()] <= *left,
                (Some(Available::Names(names)), Some(name)) => names.contains(name),
                _ => false,
            })
    }

    /// Chooses a task's resources. A request for a name gets the resource with that name. A request for an
    /// amount gets that amount. If the node lists this kind by name, the request gets that many named
    /// resources instead.
    pub fn choose(&self, requests: &[GenericResource]) -> Vec<GenericResource> {
        let mut assigned: Vec<GenericResource> =
            requests.iter().filter(|a| a.name.is_some()).cloned().collect();
        for request in requests.iter().filter(|a| a.name.is_none()) {
            let kind = &request.kind;
            match self.0.get(kind) {
                Some(Available::Amount(_)) if request.amount != 0 => assigned.push(request.clone()),
                Some(Available::Names(names)) => {
                    let count = usize::try_from(request.amount).unwrap_or(0);
                    let is_free = |name: &&String| {
                        let mut named = assigned.iter().filter(|n| n.kind == *kind);
                        !named.any(|n| n.name.as_ref() == Some(*name))
                    };
                    let chosen: Vec<&String> = names.iter().filter(is_free).take(count).collect();
                    assigned.extend(chosen.into_iter().map(|name| GenericResource {
                        kind: kind.clone(),
                        name: Some(name.clone()),
                        amount: 0,
                    }));
                }
                Some(Available::Amount(_)) | None => {}
            }
        }
        assigned
    }

    /// Subtracts a task's resources from the pool. Skips a resource if the node no longer has it, or if its
    /// kind has changed from an amount to named items or vice versa.
    pub fn take(&mut self, assigned: &[GenericResource]) {
        for resource in assigned {
            match (self.0.get_mut(&resource.kind), &resource.name) {
                (Some(Available::Amount(left)), None) => *left = left.saturating_sub(resource.amount),
                (Some(Available::Names(names)), Some(name)) => names.retain(|n| n != name),
                _ => {}
            }
        }
    }
}

/// Adds up the amounts of each kind, because a task may list a kind more than once.
fn total_by_kind(resources: &[GenericResource]) -> BTreeMap<&str, i64> {
    let mut totals = BTreeMap::new();
    for resource in resources {
        let total: &mut i64 = totals.entry(resource.kind.as_str()).or_default();
        *total = total.saturating_add(resource.amount);
    }
    totals
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amount(kind: &str, amount: i64) -> GenericResource {
        GenericResource {
            kind: kind.into(),
            name: None,
            amount,
        }
    }

    fn named(kind: &str, name: &str) -> GenericResource {
        GenericResource {
            kind: kind.into(),
            name: Some(name.into()),
            amount: 0,
        }
    }

    #[test]
    fn allocates_discrete_and_named_resources() {
        let mut pool = ResourcePool::new(&[amount("SSD", 3), named("GPU", "a"), named("GPU", "b")]);
        let requested = [amount("SSD", 2), amount("GPU", 1)];
        assert!(pool.has_enough(&requested));
        let chosen = pool.choose(&requested);
        assert_eq!(chosen, [amount("SSD", 2), named("GPU", "a")]);
        assert!(pool.has(&chosen));
        pool.take(&chosen);
        assert!(!pool.has(&chosen));
        assert!(!pool.has_enough(&[amount("SSD", 2)]));
        assert!(!pool.has_enough(&[amount("GPU", 2)]));
        assert_eq!(pool.choose(&[amount("GPU", 1)]), [named("GPU", "b")]);
        assert!(!pool.has_enough(&[amount("FPGA", 1)]));
    }

    #[test]
    fn task_can_request_resource_by_name() {
        let pool = ResourcePool::new(&[amount("SSD", 3), named("GPU", "a"), named("GPU", "b")]);
        assert!(pool.has_enough(&[named("GPU", "b")]));
        assert!(!pool.has_enough(&[named("GPU", "c")]));
        assert!(!pool.has_enough(&[named("SSD", "3")]));
        let requested = [amount("GPU", 1), named("GPU", "a")];
        assert!(pool.has_enough(&requested));
        assert_eq!(pool.choose(&requested), [named("GPU", "a"), named("GPU", "b")]);
        assert!(!pool.has_enough(&[amount("GPU", 2), named("GPU", "a")]));
    }

    #[test]
    fn resource_that_changed_kind_no_longer_matches() {
        let mut pool = ResourcePool::new(&[amount("GPU", 4)]);
        assert!(!pool.has(&[named("GPU", "a")]));
        pool.take(&[named("GPU", "a")]);
        assert!(pool.has(&[amount("GPU", 4)]));
    }

    #[test]
    fn requests_of_one_kind_add_up() {
        let twice = [amount("GPU", 1), amount("GPU", 1)];
        for one in [amount("GPU", 1), named("GPU", "a")] {
            let pool = ResourcePool::new(&[one]);
            assert!(!pool.has_enough(&twice));
            assert!(!pool.has(&twice));
        }
        let two = [named("GPU", "a"), named("GPU", "b")];
        let pool = ResourcePool::new(&two);
        assert!(pool.has_enough(&twice));
        assert_eq!(pool.choose(&twice), two);
    }
}
