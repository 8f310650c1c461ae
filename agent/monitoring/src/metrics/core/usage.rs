//! Sums the resource usage of each service's tasks on this node. The sums do not decrease when a task ends.
//! Usage from before the agent began to count is left out, because Prometheus would show it as a sudden
//! spike.

use std::collections::BTreeMap;

use skep_model::TaskUsageStats;

/// Resource usage of all tasks of one service. `cpu` is in nanoseconds, `tasks` is a count, and the rest is
/// in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServiceUsage {
    pub tasks: u64,
    pub memory: u64,
    pub cpu: u64,
    pub received: u64,
    pub sent: u64,
    pub read: u64,
    pub written: u64,
}

#[derive(Debug, Default)]
pub struct Usage {
    /// The latest measurement of each task, by task id.
    last: BTreeMap<String, TaskUsageStats>,
    /// The usage totals, by service name. Has only the services with a task on this node.
    pub services: BTreeMap<String, ServiceUsage>,
    is_initialized: bool,
}

impl Usage {
    /// Adds new measurements. `service_of` returns the name of a task's service.
    pub fn update<'a>(
        &mut self,
        tasks: &BTreeMap<String, TaskUsageStats>,
        service_of: impl Fn(&str) -> Option<&'a str>,
    ) {
        for used in self.services.values_mut() {
            (used.tasks, used.memory) = (0, 0);
        }
        for (task, current) in tasks {
            let Some(service) = service_of(task) else { continue };
            let used = self.services.entry(service.to_string()).or_default();
            used.tasks += 1;
            used.memory += current.memory.unwrap_or(0);
            let before = match self.last.get(task) {
                Some(before) => *before,
                None if self.is_initialized => TaskUsageStats::default(),
                None => *current,
            };
            let delta = |value: fn(&TaskUsageStats) -> Option<u64>| {
                let current = value(current).unwrap_or(0);
                current.saturating_sub(value(&before).unwrap_or(0))
            };
            used.cpu += delta(|task| task.cpu);
            used.received += delta(|task| task.received);
            used.sent += delta(|task| task.sent);
            used.read += delta(|task| task.read);
            used.written += delta(|task| task.written);
        }
        self.services.retain(|_, used| used.tasks > 0);
        self.last.clone_from(tasks);
        self.is_initialized = true;
    }
}
