//! Tests the order of a multi-host migration, the table of forwarded ports, and the import of services into a
//! running swarm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_model::*;
use skep_orchestrator::state::ClusterState;

use super::planners::{apply, settle};
use super::*;
use crate::core::import::{ImportError, ImportScope, import, without_services};
use crate::core::multi_host_steps::{MigrationState, Step};
use crate::core::service_routing::{ServiceNodes, Side, forwarding_table};
use crate::core::swarmkit::OldTask;

fn ids<'a, Id: From<&'a str> + Ord>(text: &'a str) -> BTreeSet<Id> {
    text.split_whitespace().map(Id::from).collect()
}

/// A swarm of the managers `m1` and `m2` and the workers `w1` to `w3`. A service is `NAME WORD...`. A word is
/// `global`, `nfs`, `stack:NAME`, `bind:PATH`, `data:HOST`, `mesh:PORT`, `host:PORT`, `replicas:N`,
/// `start-first`, `label:KEY=VALUE`, `env:ENTRY`, or else a constraint.
fn swarm(services: &[&str]) -> (ClusterState, Vec<OldTask>) {
    let mut state = ClusterState::default();
    let mut tasks = Vec::new();
    for id in ids::<String>("m1 m2 w1 w2 w3") {
        let mut node = Node {
            id: id.clone().into(),
            ..Node::default()
        };
        node.spec.name.clone_from(&id);
        node.spec.set_role(if id.starts_with('m') {
            Role::Manager
        } else {
            Role::Worker
        });
        node.set_state(NodeState::Ready);
        state.nodes.insert(id.into(), Arc::new(node));
    }
    for line in services {
        let mut words = line.split(' ');
        let id = words.next().unwrap().to_string();
        let mut service = Service {
            id: id.clone().into(),
            ..Service::default()
        };
        let spec = &mut service.spec;
        spec.name.clone_from(&id);
        let mut volume = Mount {
            kind: MountKind::Volume.into(),
            source: "data".into(),
            ..Mount::default()
        };
        for word in words {
            match word.split_once(':').unwrap_or((word, "")) {
                ("global", _) => spec.mode = Some(ServiceMode::Global(Default::default())),
                ("replicas", count) => {
                    let replicas = count.parse().ok();
                    spec.mode = Some(ServiceMode::Replicated(ReplicatedMode { replicas }));
                }
                ("start-first", _) => {
                    spec.update.get_or_insert_default().order = UpdateOrder::StartFirst.into()
                }
                ("label", label) => spec.labels.extend(
                    label
                        .split_once('=')
                        .map(|(key, value)| (key.into(), value.into())),
                ),
                ("env", entry) => spec.task.container.env.push(entry.into()),
                ("stack", name) => drop(
                    spec.labels
                        .insert("com.docker.stack.namespace".into(), name.into()),
                ),
                ("bind", source) => spec.task.container.mounts.push(Mount {
                    source: source.into(),
                    ..Mount::default()
                }),
                ("nfs", _) => {
                    volume.volume.driver.options.insert("type".into(), "nfs".into());
                    spec.task.container.mounts.push(volume.clone());
                }
                ("data", host) => {
                    spec.task.container.mounts.push(volume.clone());
                    tasks.push(OldTask {
                        service_id: id.clone().into(),
                        node_id: host.into(),
                        ..OldTask::default()
                    });
                }
                (mode @ ("mesh" | "host"), port) => service.ports.push(PortConfig {
                    published_port: port.parse().unwrap(),
                    publish_mode: if mode == "host" {
                        PublishMode::Host
                    } else {
                        PublishMode::Ingress
                    }
                    .into(),
                    ..PortConfig::default()
                }),
                _ => spec
                    .task
                    .placement
                    .get_or_insert_default()
                    .constraints
                    .push(word.into()),
            }
        }
        if !service.ports.is_empty() {
            service.spec.endpoint.get_or_insert_default().ports = service.ports.clone();
        }
        state.services.insert(id.into(), Arc::new(service));
    }
    (state, tasks)
}

/// The steps, from `m1`: `[HOSTS] SERVICES` for a switch, and `~SERVICES` for an overlap.
fn steps(services: &[&str], first: Option<&str>) -> String {
    let (state, tasks) = swarm(services);
    let sides = MigrationState {
        state: &state,
        tasks: &tasks,
        nodes: state.nodes.values().map(|node| Node::clone(node)).collect(),
        migrated: ids(""),
        imported: ids(""),
        last_node: "m1".into(),
    };
    let text = |step: Step| {
        let (head, groups) = match step {
            Step::Overlap(groups) => ("~".to_string(), groups),
            Step::Switch { hosts, groups } => (format!("[{}]", Vec::from_iter(hosts).join(" ")), groups),
        };
        head + &Vec::from_iter(groups.into_iter().flat_map(|group| group.services)).join(",")
    };
    Vec::from_iter(sides.steps(first).into_iter().map(text)).join(" ")
}

#[test]
fn workers_go_first_and_services_without_data_do_not_pause() {
    let services = [
        "web mesh:80",
        "db data:w2",
        "files nfs",
        "agent global bind:/var/run",
    ];
    assert_eq!(steps(&services, None), "[w1] [w2]db [w3] ~web []files [m2] [m1]");
    assert_eq!(
        steps(&services, Some("w2")),
        "[w2]db [w1] [w3] ~web []files [m2] [m1]"
    );
    assert_eq!(steps(&services, Some("m1")), "[m1 m2 w1 w2 w3]db,files,web");
}

#[test]
fn a_lone_scheduler_never_runs_in_both_swarms() {
    for (words, overlaps) in [
        ("replicas:1", false),
        ("label:traefik.enable=false", false),
        (
            "label:traefik.enable=false label:traefik.http.routers.a.rule=x",
            false,
        ),
        ("mesh:80 label:skep.migrate.overlap=false", false),
        ("nfs label:skep.migrate.overlap=true", false),
        ("label:skep.migrate.overlap=true", true),
        ("replicas:0", true),
        ("replicas:2", true),
        ("start-first", true),
        ("mesh:80", true),
        ("host:80", true),
        ("label:skep.http.host=example.com", true),
        ("label:traefik.enable=true", true),
        ("label:traefik.tcp.routers.a.rule=x", true),
        ("label:traefik.frontend.rule=x", true),
        ("label:caddy_0.reverse_proxy=x", true),
        ("env:VIRTUAL_HOST=example.com", true),
    ] {
        let step = if overlaps { "~app" } else { "[]app" };
        let expected = format!("[w1] [w2] [w3] {step} [m2] [m1]");
        assert_eq!(steps(&[&format!("app {words}")], None), expected, "{words}");
    }
    let stack = ["beat stack:s", "web stack:s mesh:80"];
    assert_eq!(steps(&stack, None), "[w1] [w2] [w3] []beat,web [m2] [m1]");
}

#[test]
fn hosts_with_the_data_of_one_group_move_together() {
    assert_eq!(
        steps(&["store global bind:/srv"], None),
        "[w1] [w2] [w3] []store [m2] [m1]"
    );
    let services = ["a stack:s data:w1", "b stack:s data:w3"];
    assert_eq!(steps(&services, None), "[w2] [w1 w3]a,b [m2] [m1]");
    let services = ["db stack:s data:w1", "proxy stack:s node.role==manager"];
    assert_eq!(steps(&services, None), "[w2] [w3] [m2] [w1]db,proxy [m1]");
    let services = ["a stack:s data:w1", "b stack:s data:m1"];
    assert_eq!(steps(&services, None), "[w2] [w3] [m2] [m1 w1]a,b");
    assert_eq!(
        steps(&["store global data:w1 data:w2"], None),
        "[w3] [w1 w2]store [m2] [m1]"
    );
}

#[test]
fn a_service_moves_before_its_last_host_does() {
    assert_eq!(
        steps(&["admin mesh:80 node.role==manager"], None),
        "[w1] [w2] [w3] [m2] ~admin [m1]"
    );
    assert_eq!(steps(&["one node.id==w1"], None), "[w1]one [w2] [w3] [m2] [m1]");
    // The first host manages Skep's swarm, so it is not a worker there.
    let services = ["db data:w1 node.role==worker"];
    assert_eq!(steps(&services, None), "[w2] [w1]db [w3] [m2] [m1]");
    assert_eq!(steps(&services, Some("w1")), "[w1 w2]db [w3] [m2] [m1]");
}

#[test]
fn ports_are_forwarded_to_swarm_running_entire_group() {
    let (docker, _) = swarm(&["web stack:s mesh:80", "api stack:s", "db host:5432"]);
    let placements = |pairs: &[(&str, &str)]| {
        ServiceNodes::from_iter(pairs.iter().map(|(id, hosts)| ((*id).into(), ids(hosts))))
    };
    let before = placements(&[("web", "m1"), ("api", "m1"), ("db", "w2 m2")]);
    let addresses = BTreeMap::from_iter(
        docker
            .nodes
            .keys()
            .cloned()
            .zip((1..9).map(|n| [10, 0, 0, n].into())),
    );
    let passed = |running: &[&str]| {
        let (mut skep, _) = swarm(&["web stack:s mesh:80", "api stack:s"]);
        for id in running {
            let mut task = Task {
                service_id: (*id).into(),
                node_id: "w1".into(),
                ..Task::default()
            };
            task.status.set_state(TaskState::Running);
            skep.tasks.insert((*id).into(), Arc::new(task));
        }
        let docker = Side {
            state: &docker,
            hosts: ids("m1 m2 w3"),
            service_nodes: before.clone(),
        };
        let skep = Side {
            state: &skep,
            hosts: ids("w1"),
            service_nodes: placements(&[("web", "w1")]),
        };
        let ports = forwarding_table(&addresses, &docker, &skep, &before).ports;
        let hosts = |all: &BTreeSet<std::net::Ipv4Addr>| {
            String::from_iter(all.iter().map(|host| host.octets()[3].to_string()))
        };
        Vec::from_iter(
            ports
                .iter()
                .map(|port| format!("{port} {}>{}", hosts(&port.from), hosts(&port.to))),
        )
    };
    // w2 is changing sides. Only w2 had the database's port before, so no other host opens it.
    assert_eq!(passed(&["web"]), ["5432/tcp 4>2", "80/tcp 34>125"]);
    assert_eq!(passed(&["web", "api"]), ["5432/tcp 4>2", "80/tcp 1245>3"]);
}

#[test]
fn imported_services_are_planned_like_those_of_a_rescue() {
    for engine in ENGINES {
        let old = Recording::new(engine, "three").old();
        let mut full = migrate_on(&old, "host1").backup.state;
        let mut state = without_services(&full);
        let all: BTreeSet<ServiceId> = full.services.keys().cloned().collect();
        for (id, rest) in all
            .iter()
            .map(|id| (ids(id), ImportScope::Needed))
            .chain([(ids(""), ImportScope::All)])
        {
            for change in import(&full, &state, &id, rest).unwrap().changes {
                assert_eq!(apply(&mut state, change).rejection, None);
            }
        }
        assert!(
            import(&full, &state, &all, ImportScope::All)
                .unwrap()
                .changes
                .is_empty()
        );
        let kept = |state: &ClusterState| {
            let services = state.services.values().map(|own| {
                (
                    own.id.clone(),
                    own.spec.clone(),
                    own.previous_spec.clone(),
                    own.ports.clone(),
                )
            });
            let payloads = state
                .secrets
                .values()
                .chain(state.configs.values())
                .map(|own| (own.id.clone(), own.spec.clone()));
            (Vec::from_iter(services), Vec::from_iter(payloads))
        };
        assert!(kept(&state) == kept(&full));
        let mut again = full.clone();
        let mut service = again.services.edit(full.services.keys().next().unwrap()).unwrap();
        service.id = "deployed again".into();
        let refusal = ImportError::OnBothSides(service.spec.name.clone());
        drop(service);
        assert_eq!(
            import(&again, &state, &all, ImportScope::Needed).err(),
            Some(refusal)
        );
        assert_eq!(settle(&mut state), settle(&mut full));
    }
}
