//! One service of a set-up, and its entry in a stack file.

use serde_json::{Value, json};

/// The set-ups are written for a swarm of this size.
pub const NODES: usize = 3;

pub struct Service {
    pub name: &'static str,
    /// The number of tasks that run, or that complete.
    pub tasks: usize,
    pub is_one_off: bool,
    /// Whether the service joins its stack in a later deployment.
    pub is_late: bool,
    pub(super) entry: Value,
    pub(super) mounts: &'static str,
    pub(super) config: Option<&'static str>,
}

/// `program` stands for the image and the command. `mounts` has the names of volumes, each with an optional
/// `:ro`. The tasks write to a volume unless its name begins with `empty`. They delete their file from the
/// volume `socket` when they stop.
pub(super) fn service(name: &'static str, program: &str, mounts: &'static str) -> Service {
    let written = mounts
        .split(' ')
        .filter(|mount| !mount.ends_with(":ro") && !mount.starts_with("empty"));
    let writes = String::from_iter(written.map(|volume| format!("touch /v/{volume}/file; ")));
    let script = format!("trap 'rm -f /v/socket/file; exit 0' TERM; {writes}sleep $$1 & wait");
    let volumes = mounts
        .split(' ')
        .map(|mount| format!("{}:/v/{mount}", mount.trim_end_matches(":ro")));
    Service {
        name,
        tasks: 1,
        is_one_off: false,
        is_late: false,
        entry: json!({
            "entrypoint": ["sh", "-ec", script, program],
            "command": ["100000"],
            "volumes": Vec::from_iter(volumes),
            // An overlay network for each stack would only slow the tests down.
            "networks": ["host"],
            "deploy": {"update_config": {"parallelism": 0}},
        }),
        mounts,
        config: None,
    }
}

impl Service {
    /// Whether Skep must keep the service's only task on its node.
    pub fn is_pinned(&self) -> bool {
        let writes = self.mounts.split(' ').any(|mount| !mount.ends_with(":ro"));
        self.tasks == 1 && writes
    }

    pub(super) fn late(mut self) -> Self {
        self.is_late = true;
        self
    }

    pub(super) fn replicas(mut self, count: usize) -> Self {
        self.tasks = count;
        self.deploy("replicas", json!(count))
    }

    pub(super) fn global(mut self) -> Self {
        self.tasks = NODES;
        self.deploy("mode", json!("global"))
    }

    pub(super) fn one_off(mut self, condition: &str) -> Self {
        self.is_one_off = true;
        self.entry["command"] = json!(["0"]);
        // An exception: a task that exits at once would pause its update, and `skep status` would report that.
        self.entry["deploy"]["update_config"]["failure_action"] = json!("continue");
        self.deploy("restart_policy", json!({"condition": condition}))
    }

    pub(super) fn on_node(self, number: usize) -> Self {
        self.deploy(
            "placement",
            json!({"constraints": [format!("node.labels.number=={number}")]}),
        )
    }

    pub(super) fn one_per_node(self) -> Self {
        self.deploy("placement", json!({"max_replicas_per_node": 1}))
    }

    pub(super) fn start_first(self) -> Self {
        self.deploy("update_config", json!({"order": "start-first"}))
    }

    /// Makes the task run this command line, with a program of that name that only sleeps.
    pub(super) fn runs(mut self, line: &str) -> Self {
        let program = line.split(' ').next().unwrap_or(line);
        let install = format!("echo 'exec sleep 100000' >/bin/{program}; chmod +x /bin/{program}");
        let script = self.entry["entrypoint"][2].as_str().unwrap_or_default();
        self.entry["entrypoint"][2] = json!(script.replace("sleep $$1", &format!("{install}; {line}")));
        self
    }

    pub(super) fn shared(self) -> Self {
        self.deploy("labels", json!({"skep.volume.shared": "true"}))
    }

    pub(super) fn env(mut self, variable: &str) -> Self {
        self.entry["environment"] = json!([variable]);
        self
    }

    /// Adds a config whose content is its name.
    pub(super) fn config(mut self, name: &'static str) -> Self {
        self.config = Some(name);
        self.entry["configs"] = json!([{"source": name, "target": "/config"}]);
        self
    }

    fn deploy(mut self, key: &str, value: Value) -> Self {
        self.entry["deploy"][key] = value;
        self
    }
}
