//! Deploys ordinary stacks with volumes, in Swarm or in Skep, and waits for their tasks. No rule that protects a
//! database may keep one of them from running. `table.rs` lists them.

mod service;
mod table;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

pub use self::service::NODES;
use self::service::Service;
pub use self::table::{SPLIT, WAITING};
use crate::swarm::Docker;
use crate::wait::{every, until};

/// About 60 containers start at once.
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The sorted nodes of each service's tasks.
pub type Placement = BTreeMap<String, Vec<String>>;

/// One version of all stack files.
#[derive(Clone, Copy)]
pub struct Version {
    /// A tag of the image `busybox`.
    pub image: &'static str,
    pub has_late_services: bool,
}

/// Gives the nodes the labels that the constraints use.
pub fn label_nodes(manager: &impl Docker) -> Result<()> {
    let ids = manager.docker_ok(&["node", "ls", "--quiet"])?;
    for (number, id) in (1..).zip(ids.lines()) {
        let update = ["node", "update", "--label-add", &format!("number={number}"), id];
        // Swarm refuses an update that coincides with a report of the node.
        until("the node's update", TIMEOUT, || {
            manager.docker_ok(&update).map(Some)
        })?;
    }
    Ok(())
}

/// Fails if a service with one replica has left its data.
pub fn ensure_pins_hold(before: &Placement, after: &Placement) -> Result<()> {
    for (name, _) in services().filter(|(_, service)| service.is_pinned()) {
        if let Some(nodes) = before.get(&name) {
            let now = after.get(&name);
            ensure!(now == Some(nodes), "{name} has moved from {nodes:?} to {now:?}");
        }
    }
    Ok(())
}

/// All services, with their names in the swarm.
fn services() -> impl Iterator<Item = (String, Service)> {
    table::all().flat_map(|(stack, services)| {
        services
            .into_iter()
            .map(move |service| (format!("{stack}_{}", service.name), service))
    })
}

impl Version {
    fn includes(self, service: &Service) -> bool {
        self.has_late_services || !service.is_late
    }

    /// `write` stores a file with this name and content where the manager's CLI can read it, and returns its path.
    pub fn deploy(self, manager: &impl Docker, write: impl Fn(&str, &str) -> Result<String>) -> Result<()> {
        for (stack, services) in table::all() {
            let mut file = json!({"version": "3.8", "networks": {"host": {"external": true}}});
            for service in services.iter().filter(|service| self.includes(service)) {
                file["services"][service.name] = service.entry.clone();
                file["services"][service.name]["image"] = json!(self.image);
                for mount in service.mounts.split(' ') {
                    file["volumes"][mount.trim_end_matches(":ro")] = match mount {
                        "slot" => json!({"name": format!("{stack}_{}", "{{.Task.Slot}}")}),
                        _ => json!({}),
                    };
                }
                if let Some(name) = service.config {
                    file["configs"][name] = json!({"file": write(name, name)?});
                }
            }
            let path = write(&format!("{stack}.yml"), &file.to_string())?;
            manager.docker_ok(&["stack", "deploy", "--resolve-image=never", "-c", &path, stack])?;
        }
        Ok(())
    }

    /// Waits until the tasks of this version run or have completed. The services in `waiting` must have none.
    pub fn wait(self, manager: &impl Docker, waiting: &[&str]) -> Result<Placement> {
        let services = Vec::from_iter(services().filter(|(_, service)| self.includes(service)));
        let format = "{{.Name}}|{{.Node}}|{{.Image}}|{{.CurrentState}}|{{.DesiredState}}|{{.Error}}";
        let mut list = vec!["service", "ps", "--no-trunc", "--format", format];
        list.extend(services.iter().map(|(name, _)| name.as_str()));
        let (placement, _) = every(POLL_INTERVAL, "the tasks of all stacks", TIMEOUT, || {
            let tasks = manager.docker_ok(&list)?;
            let (mut placement, mut wrong) = (Placement::new(), Vec::new());
            for (name, service) in &services {
                let own = Vec::from_iter(tasks.lines().filter(|task| task.starts_with(&format!("{name}."))));
                let mut nodes =
                    Vec::from_iter(own.iter().filter_map(|task| self.node_if_done(service, task)));
                nodes.sort();
                match (waiting.contains(&name.as_str()), nodes.len()) {
                    (true, 0) => {}
                    (false, count) if count == service.tasks => drop(placement.insert(name.clone(), nodes)),
                    _ => wrong.push(format!("{name}: {own:#?}")),
                }
            }
            ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
            Ok(Some(placement))
        })
        .context(self.image)?;
        Ok(placement)
    }

    /// Returns the node of a task of this version that has reached its goal.
    fn node_if_done(self, service: &Service, task: &str) -> Option<String> {
        let [_, node, image, state, desired, ..] = Vec::from_iter(task.split('|'))[..] else {
            return None;
        };
        let is_done = match service.is_one_off {
            true => state.starts_with("Complete"),
            false => state.starts_with("Running") && desired == "Running",
        };
        (is_done && image == self.image).then(|| node.to_string())
    }
}
