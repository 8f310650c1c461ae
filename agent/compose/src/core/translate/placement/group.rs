//! Finds the groups of services that share a volume or a path of their host.

use std::collections::{BTreeMap, BTreeSet};

use skep_orchestrator::labels;
use skep_orchestrator::placement_labels::IGNORE_CONSTRAINTS_LABEL;
use skep_orchestrator::state::is_job;
use skep_orchestrator::volume_data::bind_mounts::is_within;

use crate::core::desired_stack::StackService;
use crate::core::needs::{HostPath, Needs};

/// Services that must run on one node. A service that shares nothing is a group by itself.
pub struct Group<'a> {
    /// Sorted by name, and never empty.
    pub members: Vec<&'a mut StackService>,
}

/// Partitions the services into groups. Sharing is transitive: a backup of two volumes joins their services.
pub fn find(services: &mut [StackService]) -> Vec<Group<'_>> {
    let mut groups: Vec<Group> = Vec::new();
    for service in services {
        let is_linked =
            |group: &mut Group| group.members().any(|member| share(&member.needs, &service.needs));
        let linked = groups.extract_if(.., is_linked);
        let mut members: Vec<&mut StackService> = linked.flat_map(|group| group.members).collect();
        members.push(service);
        members.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
        groups.push(Group { members });
    }
    groups.sort_by_cached_key(Group::names);
    groups
}

fn share(a: &Needs, b: &Needs) -> bool {
    let has_common_path = a.paths.iter().any(|path| shares_path(path, b));
    !a.is_spread && !b.is_spread && (has_common_path || !a.volumes.is_disjoint(&b.volumes))
}

/// Whether one service can see what the other writes to the path. The root directory, whose path is empty,
/// does not count: monitors mount it without needing any service's files.
pub fn shares_path(path: &HostPath, other: &Needs) -> bool {
    other.paths.iter().any(|other| {
        let overlaps = is_within(&path.path, &other.path) || is_within(&other.path, &path.path);
        let is_root = path.path.is_empty() || other.path.is_empty();
        overlaps && !is_root && (path.is_writable || other.is_writable)
    })
}

impl Group<'_> {
    pub fn members(&self) -> impl Iterator<Item = &StackService> {
        self.members.iter().map(|member| &**member)
    }

    /// Returns one group for each member.
    pub fn split(self) -> Vec<Self> {
        let alone = |member| Group {
            members: vec![member],
        };
        self.members.into_iter().map(alone).collect()
    }

    pub fn names(&self) -> String {
        let names: Vec<&str> = self.members().map(|member| member.spec.name.as_str()).collect();
        names.join(", ")
    }

    pub fn volumes(&self) -> BTreeSet<&str> {
        let volumes = self.members().flat_map(|member| &member.needs.volumes);
        volumes.map(String::as_str).collect()
    }

    /// The constraints of all members, without duplicates.
    pub fn constraints(&self) -> Vec<String> {
        let constraints = self.members().flat_map(|member| member.spec.task.constraints());
        BTreeSet::from_iter(constraints).into_iter().cloned().collect()
    }

    /// The sum of the reservations of the group's tasks: CPU in billionths of a core, and memory in bytes.
    pub fn reservations(&self) -> [u64; 2] {
        let mut totals = [0u64; 2];
        for member in self.members() {
            let resources = member.spec.task.resources.as_ref();
            let reserved = resources.and_then(|all| all.reservations.as_ref());
            let amounts = reserved.map_or([0; 2], |reserved| [reserved.nano_cpus, reserved.memory]);
            for (total, amount) in totals.iter_mut().zip(amounts) {
                let amount = u64::try_from(amount).unwrap_or(0);
                *total = total.saturating_add(amount.saturating_mul(member.needs.slots));
            }
        }
        totals
    }

    /// The sum of the generic resources that the group's tasks reserve, by kind.
    pub fn generic_resources(&self) -> BTreeMap<&str, u64> {
        let mut totals = BTreeMap::new();
        for member in self.members() {
            let resources = member.spec.task.resources.as_ref();
            let reserved = resources.and_then(|all| all.reservations.as_ref());
            for resource in reserved.into_iter().flat_map(|reserved| &reserved.generic) {
                let amount = u64::try_from(resource.amount).unwrap_or(0);
                let total: &mut u64 = totals.entry(resource.kind.as_str()).or_default();
                *total = total.saturating_add(amount.saturating_mul(member.needs.slots));
            }
        }
        totals
    }

    /// Whether a member lets the group follow its data, even if a constraint names another node.
    pub fn is_unpinned(&self) -> bool {
        self.members()
            .any(|member| labels::flag(&member.spec.labels, IGNORE_CONSTRAINTS_LABEL) == Some(true))
    }

    /// Whether several tasks share files.
    pub fn is_shared(&self) -> bool {
        !self.shared().is_empty()
    }

    pub fn shared_names(&self) -> String {
        Vec::from_iter(self.shared()).join(", ")
    }

    /// The value of the label `skep.volume.group`. A group without volumes is named after its shared paths.
    pub fn label(&self) -> String {
        let volumes = self.volumes();
        Vec::from_iter(if volumes.is_empty() {
            self.shared()
        } else {
            volumes
        })
        .join(",")
    }

    /// The volumes and paths that several tasks use. Each run of a job is another task.
    fn shared(&self) -> BTreeSet<&str> {
        let mut shared = BTreeSet::new();
        for member in self.members().filter(|member| !member.needs.is_spread) {
            let needs = &member.needs;
            let others = || self.members().filter(|other| other.spec.name != member.spec.name);
            let has_several_tasks = needs.slots > 1 || is_job(&member.spec);
            let is_shared = |volume: &&String| {
                has_several_tasks || others().any(|other| other.needs.volumes.contains(*volume))
            };
            shared.extend(needs.volumes.iter().filter(is_shared).map(String::as_str));
            let paths = needs.paths.iter();
            let paths = paths.filter(|path| others().any(|other| shares_path(path, &other.needs)));
            shared.extend(paths.map(|path| path.path.as_str()));
        }
        shared
    }
}
