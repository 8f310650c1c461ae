//! The script language of the golden tests. Each line has one command. The output is what a user would see,
//! or find in a log.
//!
//! ```text
//! node add|down|up|unknown|cut-off|reached|left|drain|pause|active|rm NAME [--label K=V] [--manager] [--local CIDR]
//! node cpus NAME N
//! node generic NAME KIND=VALUE,...
//! node dsr NAME works|dropped
//! node label NAME K=V
//! network add NAME [--attachable] [--ingress] [--ipv6] [--driver D] [--config-from N] [--opt K=V]
//!     [--subnet S [--gateway G] [--range R] [--reserve A]]...
//! network rm NAME
//! service create|update NAME [--replicas N] [--network N] [--publish P:T[/udp|/host]] [--constraint C] [--env E] [--global]
//!     [--global-job] [--job CONCURRENT/TOTAL] [--spread KEY] [--max-replicas N] [--cpus C] [--restart COND] [--attempts N]
//!     [--delay S] [--dnsrr] [--label K=V] [--secret N[:TARGET]] [--no-secret N] [--config N] [--gateway] [--order start-first]
//!     [--parallelism N] [--every S] [--on-failure pause|continue|rollback] [--monitor S] [--ratio R]
//!     [--cron MIN_HOUR_DAY_MONTH_WEEKDAY]
//! service rollback|rm NAME
//! service run NAME [replace|allow]
//! swarm label K=V
//! attach ID NODE NETWORK [ADDRESS]
//! detach ID NODE
//! task NAME STATE
//! secret|config add|label|rm NAME [DATA|K=V]
//! floating-ip add CIDR [--interface I] [--nodes CONSTRAINT]
//! floating-ip rm|move ADDRESS [NODE]
//! move start ID VOLUME FROM TO
//! move report ID NODE ready|complete|done|ERROR
//! move cancel ID
//! explain SERVICE|TASK
//! advance SECONDS
//! plan | step | obey | settle
//! show tasks|services|runs|updates|networks|floating-ips|moves|assignments NODE
//! ```

pub mod moves;
pub mod service;
mod show;

use skep_model::*;

use super::world::*;
use crate::explain;
use service::{generic, set};
use show::show;

/// Runs a script and returns its transcript.
pub fn run(script: &str) -> String {
    let mut world = World::new();
    let mut transcript = String::new();
    for line in script.lines().map(str::trim).filter(|l| !l.is_empty()) {
        transcript.push_str(line);
        transcript.push('\n');
        if line.starts_with('#') {
            continue;
        }
        for output in run_line(&mut world, line).lines() {
            transcript.push_str(&format!("    {output}\n"));
        }
    }
    transcript
}

pub fn run_line(world: &mut World, line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    match words.as_slice() {
        ["node", verb, name, options @ ..] => node_command(world, verb, name, options),
        ["network", "add", name, options @ ..] => {
            let change = create_network(name, options);
            apply_and_describe(world, change)
        }
        ["network", "rm", id] => {
            apply_and_describe(world, Change::RemoveNetwork(RemoveNetwork { id: (*id).into() }))
        }
        ["service", "run", name, rest @ ..] => {
            let word = rest.first().unwrap_or(&"forbid");
            let run = RunService {
                service_id: (*name).into(),
                concurrency: Concurrency::parse(word).expect("concurrency").into(),
                ..Default::default()
            };
            apply_and_describe(world, Change::RunService(run))
        }
        ["swarm", "label", label] => {
            let (key, value) = label.split_once('=').expect("KEY=VALUE");
            let labels = [(key.to_string(), value.to_string())];
            let spec = ClusterSpec {
                labels: labels
                    .into_iter()
                    .filter(|(_, value)| !value.is_empty())
                    .collect(),
                ..Default::default()
            };
            apply_and_describe(
                world,
                Change::UpdateCluster(UpdateCluster {
                    spec: Some(spec),
                    ..Default::default()
                }),
            )
        }
        ["service", verb, name, options @ ..] => service_command(world, verb, name, options),
        ["attach", id, node, network, rest @ ..] => {
            let change = CreateAttachment {
                id: (*id).into(),
                node_id: (*node).into(),
                network: network.to_string(),
                names: vec![format!("container-{id}")],
                address: rest.first().unwrap_or(&"").to_string(),
                address_v6: rest.get(1).unwrap_or(&"").to_string(),
                ..Default::default()
            };
            apply_and_describe(world, Change::CreateAttachment(change))
        }
        ["detach", id, node] => {
            let change = UpdateAttachment {
                id: (*id).into(),
                node_id: (*node).into(),
                container_id: None,
                remove: true,
                ..Default::default()
            };
            apply_and_describe(world, Change::UpdateAttachment(change))
        }
        ["floating-ip", verb, words @ ..] => floating_ip_command(world, verb, words),
        [kind @ ("secret" | "config"), verb, name, rest @ ..] => {
            let kind = if *kind == "secret" {
                SecretOrConfigKind::Secret
            } else {
                SecretOrConfigKind::Config
            };
            payload_command(world, kind, verb, name, rest.first().unwrap_or(&""))
        }
        ["task", name, "unhealthy"] => {
            world.report_unhealthy(name);
            String::new()
        }
        ["task", name, state] => {
            let state = named_state(state);
            world.report(name, state);
            String::new()
        }
        ["advance", seconds] => {
            world.now += seconds.parse::<i64>().expect("seconds") * SECOND;
            String::new()
        }
        ["plan"] => wake(world.plan(), world.now),
        ["step"] => step(world),
        ["obey"] => {
            world.run_nodes();
            String::new()
        }
        ["settle"] => wake(world.settle(), world.now),
        ["move", words @ ..] => moves::change(world, words)
            .map_or_else(|reason| reason, |change| apply_and_describe(world, change)),
        ["show", "moves"] => moves::show(world),
        ["show", what @ ..] => show(world, what),
        ["explain", name] => explained(world, name),
        _ => panic!("unknown command: {line}"),
    }
}

/// Returns the output of `skep explain`. `name` is a service, or a task's slot such as `web.1`.
fn explained(world: &World, name: &str) -> String {
    let explanations = match world.state.services.get(name) {
        Some(service) => explain::service(&world.state, service, world.now),
        None => {
            let mut tasks = world.state.tasks.values().collect::<Vec<_>>().into_iter().rev();
            let task = tasks.find(|task| slot_name(task) == name).expect("no such task");
            vec![explain::task(&world.state, task, world.now)]
        }
    };
    let mut text = String::new();
    for explanation in explanations {
        text.push_str(&format!("{} [{}]\n", explanation.text, explanation.advice));
        for node in explanation.nodes {
            for reason in node.reasons {
                text.push_str(&format!("  {}: {} [{}]\n", node.node, reason.text, reason.remedy));
            }
        }
    }
    text
}

fn named_state(word: &str) -> TaskState {
    match word {
        "starting" => TaskState::Starting,
        "running" => TaskState::Running,
        "complete" => TaskState::Complete,
        "failed" => TaskState::Failed,
        "rejected" => TaskState::Rejected,
        _ => panic!("no task state {word}"),
    }
}

fn named_availability(word: &str) -> Availability {
    match word {
        "active" => Availability::Active,
        "pause" => Availability::Pause,
        "drain" => Availability::Drain,
        _ => panic!("no availability {word}"),
    }
}

fn wake(when: Option<Timestamp>, now: Timestamp) -> String {
    when.map(|at| format!("wakes in {} s\n", (at - now) / SECOND))
        .unwrap_or_default()
}

fn apply_and_describe(world: &mut World, change: Change) -> String {
    let applied = world.apply(change);
    match applied.rejection {
        Some(refused) => format!("{:?}: {}", refused.code(), refused.message),
        None => applied
            .address
            .map_or_else(String::new, |address| address.to_string()),
    }
}

fn step(world: &mut World) -> String {
    let plan = world.next_plan();
    let ranks = plan.ranks.iter().map(|r| {
        let owners = node_names(world, &r.owners);
        let observers = node_names(world, &r.observers);
        format!("rank {}: {owners} observed by {observers}\n", r.id)
    });
    let mut text: String = ranks.collect();
    let steps = plan.steps.iter().filter_map(|s| s.action.as_ref());
    text.extend(steps.map(describe));
    text.push_str(&wake(plan.wake_at, world.now));
    for change in plan.changes() {
        world.apply(change);
    }
    text
}

/// Converts node indexes to node ids, and keeps their order.
fn node_names(world: &World, indexes: &[u32]) -> String {
    let name = |index: &u32| {
        let node = world.state.nodes.values().find(|n| n.index == *index);
        node.map_or_else(|| format!("#{index}"), |n| n.id.to_string())
    };
    let names: Vec<String> = indexes.iter().map(name).collect();
    if names.is_empty() {
        "nobody".to_string()
    } else {
        names.join(" ")
    }
}

fn state_name(state: OpenEnum<TaskState>) -> String {
    format!("{state:?}").to_uppercase()
}

fn describe(action: &TaskAction) -> String {
    match action {
        TaskAction::Create(c) => format!(
            "create {}.{} {} {}\n",
            c.service_id,
            if c.node_id.is_empty() {
                c.slot.to_string()
            } else {
                c.node_id.to_string()
            },
            c.id,
            state_name(c.desired_state)
        ),
        TaskAction::Assign(a) => format!("assign {} to {}\n", a.id, a.node_id),
        TaskAction::SetDesiredState(d) => format!("desire {} {}\n", d.id, state_name(d.desired_state)),
        TaskAction::Explain(e) => format!("explain {}: {}\n", e.id, e.err),
        TaskAction::Delete(id) => format!("delete {id}\n"),
        TaskAction::UpdateStatus(s) => {
            let status = s.status.clone().unwrap_or_default();
            format!(
                "update status of {}: {} ({})\n",
                s.service_id,
                status.state().as_str(),
                status.message
            )
        }
        TaskAction::Allocate(id) => format!("allocate {id}\n"),
        TaskAction::Connect(c) => format!("connect {} to {:?}, off {:?}\n", c.id, c.joined, c.left),
        TaskAction::Orphan(id) => format!("orphan {id}\n"),
        TaskAction::Evict(id) => format!("evict {id}\n"),
        TaskAction::RecoverVolume(id) => format!("recover volume {id}\n"),
        TaskAction::Move(m) => format!("move {}: {} {}\n", m.id, m.phase().as_str(), m.error),
        TaskAction::Run(r) => {
            let word = r.state().as_str();
            format!(
                "run {} #{} tick {}: {word} {}\n",
                r.service_id,
                r.iteration,
                r.tick.map_or(0, |tick| tick / SECOND),
                r.message
            )
        }
    }
}

/// Parses `--name value` pairs. Flags have an empty value.
fn options<'a>(words: &[&'a str]) -> Vec<(&'a str, &'a str)> {
    let mut pairs: Vec<(&str, &str)> = Vec::new();
    for word in words {
        match (word.strip_prefix("--"), pairs.last_mut()) {
            (Some(name), _) => pairs.push((name, "")),
            (None, Some(pair)) => pair.1 = word,
            (None, None) => panic!("unexpected word {word}"),
        }
    }
    pairs
}

fn node_command(world: &mut World, verb: &str, name: &str, words: &[&str]) -> String {
    let id = name.to_string();
    let known = world.state.nodes.get(name).cloned();
    let report = |state: NodeState| {
        Change::ReportNode(ReportNode {
            id: id.clone().into(),
            state: Some(state.into()),
            ..Default::default()
        })
    };
    let change = match verb {
        "add" => {
            let mut node = node(name);
            for (option, value) in options(words) {
                match (option, value.split_once('=')) {
                    ("label", Some((k, v))) => {
                        node.spec.labels.insert(k.into(), v.into());
                    }
                    ("manager", _) => {
                        node.spec.role = Role::Manager.into();
                        node.manager_address = format!("{name}:2377");
                    }
                    ("address", _) => node.address = value.into(),
                    ("local", _) => {
                        let description = node.description.get_or_insert_default();
                        description.local_networks.push(value.into());
                    }
                    ("generic", _) => {
                        node.description.get_or_insert_default().generic = generic(value);
                    }
                    _ => panic!("unknown option {option}"),
                }
            }
            Change::CreateNode(CreateNode { node })
        }
        "down" => report(NodeState::Down),
        "up" => report(NodeState::Ready),
        "unknown" => report(NodeState::Unknown),
        "cut-off" | "reached" => Change::ReportNode(ReportNode {
            id: id.clone().into(),
            is_isolated: Some(verb == "cut-off"),
            ..Default::default()
        }),
        "left" => Change::ReportNode(ReportNode {
            id: id.clone().into(),
            state: Some(NodeState::Down.into()),
            manager_address: Some(String::new()),
            ..Default::default()
        }),
        "rm" => Change::RemoveNode(RemoveNode {
            id: id.into(),
            force: words == ["--force"],
        }),
        "cpus" | "generic" => {
            let mut description = known.and_then(|n| n.description.clone()).expect("no such node");
            match verb {
                "cpus" => description.nano_cpus = words[0].parse::<i64>().expect("cpus") * SECOND,
                _ => description.generic = generic(words[0]),
            }
            Change::ReportNode(ReportNode {
                id: id.into(),
                description: Some(description),
                ..Default::default()
            })
        }
        "dsr" => {
            let mut description = known.and_then(|n| n.description.clone()).expect("no such node");
            let (dsr, text) = match words {
                ["works"] => (Dsr::Works, "all arrived"),
                _ => (Dsr::Dropped, "none of 5 from n1 arrived"),
            };
            description.dsr = dsr.into();
            description.dsr_text = text.to_string();
            Change::ReportNode(ReportNode {
                id: id.into(),
                description: Some(description),
                ..Default::default()
            })
        }
        "label" | "active" | "pause" | "drain" => {
            let node = known.expect("no such node");
            let mut spec = node.spec.clone();
            match words.first().and_then(|word| word.split_once('=')) {
                Some((key, value)) => {
                    spec.labels.insert(key.into(), value.into());
                }
                None => spec.availability = named_availability(verb).into(),
            }
            Change::UpdateNode(UpdateNode {
                id: id.into(),
                version: node.meta.version,
                spec,
            })
        }
        _ => panic!("unknown command: node {verb}"),
    };
    apply_and_describe(world, change)
}

fn create_network(name: &str, words: &[&str]) -> Change {
    let mut spec = NetworkSpec {
        name: name.to_string(),
        ..Default::default()
    };
    for (option, value) in options(words) {
        let configs = &mut spec.ipam.get_or_insert_default().configs;
        if option == "subnet" {
            configs.push(IpamConfig::default());
        }
        match (option, configs.last_mut()) {
            ("subnet", Some(config)) => config.subnet = value.into(),
            ("gateway", Some(config)) => config.gateway = value.into(),
            ("range", Some(config)) => config.range = value.into(),
            ("reserve", Some(config)) => {
                config.reserved.insert(format!("r{value}"), value.into());
            }
            ("attachable", _) => spec.attachable = true,
            ("ingress", _) => spec.ingress = true,
            ("ipv6", _) => spec.ipv6 = true,
            ("driver", _) => spec.driver = value.into(),
            ("config-from", _) => spec.config_from.network = value.into(),
            ("opt", _) => {
                let (key, value) = value.split_once('=').expect("KEY=VALUE");
                spec.options.insert(key.into(), value.into());
            }
            _ => panic!("unknown option {option}"),
        }
    }
    Change::CreateNetwork(CreateNetwork {
        id: name.into(),
        spec,
    })
}

fn service_command(world: &mut World, verb: &str, name: &str, words: &[&str]) -> String {
    let id = name.to_string();
    let known = world.state.services.get(name).cloned();
    let version = known.as_ref().map_or(0, |s| s.meta.version);
    let mut spec = known.map_or_else(|| service_spec(name, 1), |s| s.spec.clone());
    for (option, value) in options(words) {
        match option {
            "name" => spec.name = value.into(),
            _ => set(&mut spec, option, value),
        }
    }
    let change = match verb {
        "create" => Change::CreateService(CreateService { id: id.into(), spec }),
        "update" => Change::UpdateService(UpdateService {
            id: id.into(),
            version,
            spec,
            rollback: false,
        }),
        "stale" => Change::UpdateService(UpdateService {
            id: id.into(),
            version: version - 1,
            spec,
            rollback: false,
        }),
        "rollback" => Change::UpdateService(UpdateService {
            id: id.into(),
            version,
            spec,
            rollback: true,
        }),
        "rm" => Change::RemoveService(RemoveService { id: id.into() }),
        _ => panic!("unknown verb {verb}"),
    };
    apply_and_describe(world, change)
}

/// Runs a `secret` or `config` command of the script. The object's name also serves as its id.
fn payload_command(
    world: &mut World,
    kind: SecretOrConfigKind,
    verb: &str,
    name: &str,
    word: &str,
) -> String {
    let id = name.to_string();
    let mut spec = SecretOrConfigSpec {
        name: name.to_string(),
        ..Default::default()
    };
    let change = match verb {
        "add" => {
            spec.data = word.to_string().into();
            Change::CreateSecretOrConfig(CreateSecretOrConfig {
                kind: kind.into(),
                id: id.into(),
                spec,
            })
        }
        "label" => {
            let version = world
                .state
                .secrets_or_configs(kind)
                .get(name)
                .map_or(0, |p| p.meta.version);
            match word.split_once('=') {
                Some((key, value)) => {
                    spec.labels.insert(key.into(), value.into());
                }
                None => spec.data = word.to_string().into(),
            }
            Change::UpdateSecretOrConfig(UpdateSecretOrConfig {
                kind: kind.into(),
                id: id.into(),
                version,
                spec,
            })
        }
        _ => Change::RemoveSecretOrConfig(RemoveSecretOrConfig {
            kind: kind.into(),
            id: id.into(),
        }),
    };
    apply_and_describe(world, change)
}

/// Runs a `floating-ip` command of the script. The address without its prefix length serves as the id.
fn floating_ip_command(world: &mut World, verb: &str, words: &[&str]) -> String {
    let id = words[0].split('/').next().unwrap_or_default().to_string();
    let change = match (verb, words) {
        ("add", [address, words @ ..]) => {
            let mut spec = FloatingIpSpec {
                address: address.to_string(),
                ..Default::default()
            };
            for (option, value) in options(words) {
                match option {
                    "interface" => spec.interface = value.into(),
                    "nodes" => spec.constraints.push(value.into()),
                    _ => panic!("unknown option {option}"),
                }
            }
            Change::CreateFloatingIp(CreateFloatingIp { id: id.into(), spec })
        }
        ("rm", [_]) => Change::RemoveFloatingIp(RemoveFloatingIp { id: id.into() }),
        ("move", [_, node]) => Change::MoveFloatingIp(MoveFloatingIp {
            id: id.into(),
            node_id: (*node).into(),
        }),
        _ => panic!("unknown command: floating-ip {verb} {words:?}"),
    };
    apply_and_describe(world, change)
}
