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
    /// The usage that is already counted, by task id. A task stays here while it is assigned to this node,
    /// even if a scrape misses it.
    counted: BTreeMap<String, TaskUsageStats>,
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
            let Some(service) = service_of(task) else {
                self.counted.insert(task.clone(), *current);
                continue;
            };
            let used = self.services.entry(service.to_string()).or_default();
            used.tasks += 1;
            used.memory += current.memory.unwrap_or(0);
            let initial = match self.is_initialized {
                true => TaskUsageStats::default(),
                false => *current,
            };
            let counted = self.counted.entry(task.clone()).or_insert(initial);
            used.cpu += advance(&mut counted.cpu, current.cpu);
            used.received += advance(&mut counted.received, current.received);
            used.sent += advance(&mut counted.sent, current.sent);
            used.read += advance(&mut counted.read, current.read);
            used.written += advance(&mut counted.written, current.written);
        }
        self.services.retain(|_, used| used.tasks > 0);
        self.counted
            .retain(|task, _| tasks.contains_key(task) || service_of(task).is_some());
        self.is_initialized = true;
    }
}

/// Raises `counted` to `current`, and returns the increase. Never lowers `counted`. `current` can be missing
/// or lower, because a counter can be unreadable for one scrape, and overlapping scrapes can finish out of
/// order.
fn advance(counted: &mut Option<u64>, current: Option<u64>) -> u64 {
    let increase = current.unwrap_or(0).saturating_sub(counted.unwrap_or(0));
    *counted = current.max(*counted);
    increase
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the CPU time of a service after scrapes of its tasks.
    fn cpu_after(scrapes: &[&[(&str, Option<u64>)]]) -> u64 {
        let mut usage = Usage::default();
        for scrape in scrapes {
            let tasks = scrape.iter().map(|&(id, cpu)| {
                let stats = TaskUsageStats {
                    cpu,
                    ..TaskUsageStats::default()
                };
                (id.to_string(), stats)
            });
            usage.update(&tasks.collect(), |_| Some("web"));
        }
        usage.services["web"].cpu
    }

    #[test]
    fn usage_is_counted_once() {
        let task = |cpu: Option<u64>| [("a", cpu)];
        let first = task(Some(100));
        let last = task(Some(110));
        assert_eq!(cpu_after(&[&first, &[], &last]), 10, "missing task");
        assert_eq!(cpu_after(&[&first, &task(None), &last]), 10, "missing counter");
        assert_eq!(
            cpu_after(&[&first, &last, &task(Some(105)), &last]),
            10,
            "late scrape"
        );
    }
}
