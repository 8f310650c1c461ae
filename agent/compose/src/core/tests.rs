//! Tests the translation, the plan and the progress. The projects are in the form that Compose prints.
//! `tests/tests/swarm/compose.rs` has the tests with the real Compose.

mod generated_projects;
mod mounts;
mod names_and_ports;
mod placement;
mod progress;
mod rollout;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skep_client::docker_api::{Service, Task};
use skep_model::api::stack::UnrecordedVolume;
use skep_model::{Node, NodeDescription, Role, ServiceSpec, UpdateState};
use skep_template::spec::expand_with_placeholders;

use super::desired_stack::{PROJECT_LABEL, Report, Stack};
use super::plan::{Action, Step, obsolete_services};
use super::swarm_state::Swarm;
use super::translate::{Client, FileInfo, translate};
use super::{diff, image, project, unsupported};

/// A host on which `/project` has the project, with the file `app.conf` and a few directories. A mount is
/// relative unless its target begins with `/absolute`.
struct Host {
    is_remote: bool,
}

impl Client for Host {
    fn is_remote(&self) -> bool {
        self.is_remote
    }

    fn is_relative(&self, _service: &str, target: &str) -> bool {
        !target.starts_with("/absolute")
    }

    fn inspect(&self, path: &str) -> FileInfo {
        match path {
            "/project/app.conf" => FileInfo::File {
                size: 4,
                is_executable: false,
            },
            "/project/src" | "/project/linked" | "/project/many" | "/srv/photos" => FileInfo::Directory,
            _ => FileInfo::Missing,
        }
    }

    fn list(&self, path: &str) -> anyhow::Result<BTreeMap<String, FileInfo>> {
        let file = self.inspect("/project/app.conf");
        let entries = match path {
            "/project/src" => vec![
                ("cache", FileInfo::Directory),
                ("lib", FileInfo::Directory),
                ("main", file),
            ],
            "/project/src/lib" => vec![(".keep", file)],
            "/project/linked" => vec![("link", FileInfo::Other)],
            "/project/many" => return Ok((0..101).map(|number| (number.to_string(), file)).collect()),
            _ => Vec::new(),
        };
        Ok(entries
            .into_iter()
            .map(|(name, info)| (name.to_string(), info))
            .collect())
    }

    fn read(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        Ok(if path.ends_with(".keep") {
            Vec::new()
        } else {
            b"text".to_vec()
        })
    }

    fn variable(&self, name: &str) -> anyhow::Result<String> {
        anyhow::bail!("the variable {name} is not set")
    }
}

/// A swarm of the manager `node1` and two workers.
fn swarm() -> Swarm {
    let node = |(name, role): (&str, Role)| {
        let mut node = Node {
            id: name.into(),
            description: Some(NodeDescription {
                hostname: name.to_string(),
                ..NodeDescription::default()
            }),
            ..Node::default()
        };
        node.spec.set_role(role);
        node
    };
    let roles = [
        ("node1", Role::Manager),
        ("node2", Role::Worker),
        ("node3", Role::Worker),
    ];
    Swarm {
        node: "node1".to_string(),
        nodes: roles.map(node).into(),
        ..Swarm::default()
    }
}

fn run(services: &Value, swarm: &Swarm, is_remote: bool) -> (Stack, Report) {
    let config = json!({
        "name": "shop",
        "services": services,
        "networks": {"default": {"name": "shop_default", "driver": "bridge", "internal": true}},
        "secrets": {"token": {"name": "shop_token", "file": "/project/src/token"}},
        "volumes": {
            "data": {"name": "shop_data"},
            "foreign": {"name": "foreign", "external": true},
            "memory": {"name": "memory", "driver_opts": {"type": "tmpfs", "device": "tmpfs"}},
            "nfs": {"name": "nfs", "driver_opts": {"type": "nfs", "device": ":/export"}},
            "disk": {"name": "disk", "driver_opts": {"type": "none", "o": "bind", "device": "/srv/disk"}},
        },
    });
    let mut report = Report::default();
    let project = unsupported::read(&project::unescape(&config.to_string()).unwrap(), &mut report).unwrap();
    let stack = translate(&project, &Host { is_remote }, swarm, &mut report);
    (stack, report)
}

fn spec(web: Value) -> ServiceSpec {
    let (mut stack, report) = run(&json!({"web": web}), &swarm(), false);
    report.check().unwrap();
    stack.services.remove(0).spec
}

fn errors(web: Value, swarm: &Swarm, is_remote: bool) -> String {
    run(&json!({"web": web}), swarm, is_remote).1.errors.join("\n")
}

fn constraints(spec: &ServiceSpec) -> &[String] {
    &spec.task.placement.as_ref().unwrap().constraints
}

fn deployed(spec: ServiceSpec) -> Service {
    Service {
        spec,
        ..Service::default()
    }
}

#[test]
fn dollars_are_unescaped_once() {
    let spec = spec(json!({"environment": {"HASH": "$$2y$$10$$a", "PID": "$$$$"}}));
    assert_eq!(spec.task.container.env, ["HASH=$2y$10$a", "PID=$$"]);
}

#[test]
fn keys_for_one_host_are_translated() {
    let spec = json!(spec(json!({
        "build": {}, "container_name": "front", "networks": {"default": null}, "restart": "on-failure:3",
        "mem_limit": "104857600", "cpus": 0.1, "scale": 2, "shm_size": "4096", "tmpfs": ["/run:size=1k,mode=700"],
        "entrypoint": [], "command": ["serve"], "gpus": [{"count": -1}],
        "devices": [{"source": "/dev/a", "target": "/dev/b", "permissions": "r"}],
        "labels": {"traefik.enable": "true", "skep.drain": "1s", "skep.docker-socket": "engine"},
    })));
    let task = &spec["TaskTemplate"];
    let container = &task["ContainerSpec"];
    assert_eq!(container["Image"], "shop-web:latest");
    assert_eq!(container["Command"], json!(["serve"]));
    assert_eq!(
        container["Mounts"][0]["TmpfsOptions"],
        json!({"SizeBytes": 1024, "Mode": 0o700})
    );
    assert_eq!(container["Mounts"][1]["Target"], "/dev/shm");
    assert_eq!(task["Networks"][0]["Aliases"], json!(["web", "front"]));
    assert_eq!(
        task["RestartPolicy"],
        json!({"Condition": "on-failure", "MaxAttempts": 3})
    );
    assert_eq!(
        task["Resources"]["Limits"],
        json!({"NanoCPUs": 100_000_000, "MemoryBytes": 104_857_600})
    );
    assert_eq!(spec["Mode"]["Replicated"]["Replicas"], 2);
    let labels = json!({
        "com.docker.stack.namespace": "shop", "traefik.enable": "true", "skep.docker-socket": "engine",
        "skep.devices": "/dev/a:/dev/b:r,nvidia.com/gpu=all", "skep.compose.name": "shop-web",
    });
    assert_eq!(container["Labels"], labels);
    let labels = json!({
        "com.docker.stack.namespace": "shop", "com.docker.stack.image": "shop-web", "traefik.enable": "true",
        "skep.drain": "1s", "skep.image.local": "true", "skep.health.slow-start": "true",
        "skep.restart.may-complete": "true",
    });
    assert_eq!(spec["Labels"], labels);
}

#[test]
fn unknown_keys_are_refused_at_any_depth() {
    let web = json!({"x-note": 1, "expose": ["80"], "pid": "host", "networks": {"default": {"ipv4_address": "10.0.0.2"}}});
    let errors = errors(web, &swarm(), false);
    let keys: Vec<&str> = errors
        .lines()
        .map(|line| line.split(':').next().unwrap())
        .collect();
    assert_eq!(
        keys,
        ["services.web.networks.default.ipv4_address", "services.web.pid"]
    );
}

#[test]
fn the_advice_for_a_network_mode_keeps_its_isolation() {
    let advice = |mode: &str| errors(json!({"network_mode": mode}), &swarm(), false);
    assert!(advice("service:vpn").contains("Do not just remove the key"));
    assert!(advice("none").contains("internal: true"));
}

#[test]
fn a_proxy_with_the_docker_socket_is_told_about_the_gateway() {
    let warnings = |image: &str, option: &str| {
        let socket = json!({"type": "bind", "source": "/var/run/docker.sock", "target": "/absolute"});
        let web = json!({"image": image, "command": [option], "volumes": [socket]});
        run(&json!({"web": web}), &swarm(), false).1.warnings.join("\n")
    };
    assert!(warnings("nginxproxy/nginx-proxy", "").contains("skep gateway on"));
    assert!(warnings("own", "--providers.docker").contains("skep gateway on"));
    assert!(warnings("watchtower", "").ends_with("of one node"));
    assert_eq!(warnings("traefik:v2", "--providers.docker.swarmMode=true"), "");
}

#[test]
fn tcp_router_gets_ports_hint() {
    let web = json!({"labels": {"traefik.tcp.services.db.loadbalancer.server.port": "5432"}});
    let (_, report) = run(&json!({"web": web}), &swarm(), false);
    assert!(report.warnings[0].ends_with(r#"ports: ["5432:5432/tcp"]"#));
}

#[test]
fn a_network_cannot_become_internal_silently() {
    let mut swarm = swarm();
    swarm.networks = serde_json::from_value(json!([{"Name": "shop_default", "Scope": "swarm"}])).unwrap();
    let web = json!({"networks": {"default": null}});
    assert!(errors(web.clone(), &swarm, false).contains("its internal cannot change"));
    swarm.networks[0].internal = true;
    assert_eq!(errors(web, &swarm, false), "");
}

#[test]
fn dependencies_come_first_and_a_migration_is_a_job() {
    let after = |key: &str, condition| json!({"depends_on": {key: {"condition": condition}}});
    let mut services = json!({
        "app": after("migrate", "service_completed_successfully"),
        "migrate": after("store", "service_healthy"),
        "store": {},
    });
    let (stack, _) = run(&services, &swarm(), false);
    let names: Vec<&str> = stack
        .services
        .iter()
        .map(|service| service.spec.name.as_str())
        .collect();
    assert_eq!(names, ["shop_store", "shop_migrate", "shop_app"]);
    let job = json!(stack.services[1].spec);
    assert_eq!(job["Mode"]["ReplicatedJob"]["TotalCompletions"], 1);
    assert_eq!(job["TaskTemplate"]["RestartPolicy"]["Condition"], "none");
    let check = |index: usize| stack.services[index].spec.task.container.healthcheck.clone();
    assert_eq!(check(1).unwrap().test, ["NONE"]);
    assert!(check(0).is_none());
    services["store"] = after("app", "service_started");
    assert!(run(&services, &swarm(), false).1.errors[0].contains("cycle"));
}

#[test]
fn a_service_starts_with_the_volume_of_its_compose_project() {
    let web = json!({"volumes": [{"type": "volume", "source": "data", "target": "/data"}]});
    let with_volumes = |nodes: &[&str], is_in_use| {
        let mut swarm = swarm();
        swarm
            .volumes
            .volumes
            .extend(nodes.iter().map(|node| UnrecordedVolume {
                name: "shop_data".to_string(),
                node: node.to_string(),
                labels: [(PROJECT_LABEL.to_string(), "shop".to_string())].into(),
                is_in_use,
            }));
        let (mut stack, report) = run(&json!({"web": web}), &swarm, false);
        report.check().map(|()| stack.services.remove(0).volume_pin)
    };
    assert_eq!(with_volumes(&[], false).unwrap(), None);
    assert_eq!(
        with_volumes(&["node3"], false).unwrap().unwrap(),
        "node.hostname==node3"
    );
    assert_eq!(
        with_volumes(&["node3", "node1"], false).unwrap().unwrap(),
        "node.hostname==node1"
    );
    assert!(with_volumes(&["node2", "node3"], false).is_err());
    assert!(with_volumes(&["node3"], true).is_err());
}

#[test]
fn changes_show_no_passwords() {
    let old = spec(json!({"image": "web:1", "environment": {"A": "same", "KEY": "hunter1"}}));
    let new = spec(
        json!({"image": "web:2", "environment": {"A": "same", "KEY": "hunter2"}, "command": ["hunter2"], "scale": 3}),
    );
    assert_eq!(
        diff::describe(&old, &new),
        ["Args", "Env: KEY", "Image: web:1 -> web:2", "Replicas: 1 -> 3"]
    );
}

#[test]
fn an_unchanged_service_is_updated_only_if_it_is_stuck() {
    let action = |web: Value, running_tasks, state: UpdateState| {
        let service = run(&json!({"web": web}), &swarm(), false).0.services.remove(0);
        let mut existing = deployed(service.spec.clone());
        existing.service_status.desired_tasks = 1;
        existing.service_status.running_tasks = running_tasks;
        existing.update_status.state = state;
        Step::new(service, Some(&existing), Vec::new()).action
    };
    let job = json!({"deploy": {"mode": "replicated-job"}});
    assert_eq!(action(json!({}), 0, UpdateState::Updating), Action::Keep);
    assert_eq!(action(job.clone(), 1, UpdateState::NotStarted), Action::Keep);
    assert_ne!(action(job, 0, UpdateState::NotStarted), Action::Keep);
    assert_ne!(action(json!({}), 1, UpdateState::Paused), Action::Keep);
    assert_ne!(
        action(json!({"restart": "no"}), 0, UpdateState::NotStarted),
        Action::Keep
    );
}

#[test]
fn a_digest_is_kept_only_for_the_same_tag() {
    assert_eq!(image::normalize("docker.io/library/nginx"), "nginx:latest");
    assert_eq!(
        image::normalize("r.example:5000/web"),
        "r.example:5000/web:latest"
    );
    let platforms =
        json!([{"architecture": "amd64", "os": "linux"}, {"architecture": "unknown", "os": "unknown"}]);
    let distribution = json!({"Descriptor": {"digest": "sha256:1"}, "Platforms": platforms});
    let mut pinned = spec(json!({"image": "web:1"}));
    let mut same = pinned.clone();
    skep_model::image_digest::pin(&mut pinned, &serde_json::from_value(distribution).unwrap());
    assert_eq!(pinned.task.container.image, "web:1@sha256:1");
    assert_eq!(pinned.task.placement.as_ref().unwrap().platforms.len(), 1);
    assert!(image::keep(&mut same, &pinned) && same == pinned);
    assert!(!image::keep(&mut spec(json!({"image": "web:2"})), &pinned));
}

#[test]
fn isolation_is_compared_only_if_the_file_sets_it() {
    let errors = |labels: Value, live: Value| {
        let config = json!({
            "name": "shop",
            "services": {"web": {"networks": {"default": null}}},
            "networks": {"default": {"name": "net", "labels": labels}},
        });
        let mut swarm = swarm();
        swarm.networks =
            serde_json::from_value(json!([{"Name": "net", "Scope": "swarm", "Labels": live}])).unwrap();
        let mut report = Report::default();
        let project = unsupported::read(&config, &mut report).unwrap();
        translate(&project, &Host { is_remote: false }, &swarm, &mut report);
        report.errors.join("\n")
    };
    let mode = |mode: &str| json!({"skep.network.isolate": mode});
    let proxy = |names: &str| json!({"skep.network.proxy": names});
    let live = || json!({"skep.network.isolate": "audit", "skep.network.proxy": "a,b"});
    assert_eq!(errors(json!({}), live()), "");
    assert_eq!(errors(mode("audit"), live()), "");
    assert_eq!(errors(proxy("b, a"), live()), "");
    assert_eq!(errors(mode("false"), Value::Null), "");
    assert!(errors(mode("true"), Value::Null).ends_with("'skep net isolate on net'"));
    assert!(
        errors(proxy("a,c"), live())
            .ends_with("'skep net isolate on net --audit --no-proxy --proxy a --proxy c'")
    );
}

#[test]
fn an_update_waits_for_an_active_task_of_a_job() {
    let must_wait = |web: &Value, desired: &str, state: &str, error: &str| {
        let service = run(&json!({"web": web}), &swarm(), false).0.services.remove(0);
        let existing = deployed(service.spec.clone());
        let task = json!({"DesiredState": desired, "Status": {"State": state, "Err": error}});
        let task: Task = serde_json::from_value(task).unwrap();
        Step::new(service, Some(&existing), vec!["a reason".to_string()]).must_wait(&[&task])
    };
    let job = json!({"deploy": {"mode": "replicated-job"}});
    assert!(must_wait(&job, "complete", "starting", ""));
    assert!(must_wait(&job, "complete", "running", ""));
    assert!(!must_wait(&job, "complete", "failed", ""));
    assert!(!must_wait(&job, "complete", "pending", "no suitable node"));
    assert!(!must_wait(&job, "ready", "ready", ""));
    assert!(!must_wait(&job, "shutdown", "running", ""));
    assert!(!must_wait(&json!({}), "running", "running", ""));
}

#[test]
fn an_unreachable_node_blocks_only_an_unknown_volume() {
    let web = json!({"volumes": [{"type": "volume", "source": "data", "target": "/data"}]});
    let mut swarm = swarm();
    swarm.volumes.unreachable.push("node2".to_string());
    assert!(errors(web.clone(), &swarm, false).contains("whether shop_data exists on node2"));
    assert_eq!(errors(json!({}), &swarm, false), "");
    let mut placed = web.clone();
    placed["deploy"] = json!({"placement": {"constraints": ["node.role==manager"]}});
    assert_eq!(errors(placed, &swarm, false), "");
    swarm.volumes.known_names.insert("shop_data".to_string());
    assert_eq!(errors(web.clone(), &swarm, false), "");
    swarm.volumes.known_names.clear();
    swarm.services.push(deployed(spec(web.clone())));
    assert_eq!(errors(web, &swarm, false), "");
}

#[test]
fn only_invalid_templates_are_escaped() {
    let spec = spec(json!({
        "environment": {"A": "x{{{y", "B": "{{.Name}}", "C": "{{.Task.Slot}}", "D": "{{.Service.Labels.team}}"},
        "deploy": {"labels": {"team": "red"}},
    }));
    let expanded = expand_with_placeholders(&spec).unwrap();
    assert_eq!(expanded.env, ["A=x{{{y", "B={{.Name}}", "C=1", "D=red"]);
}

#[test]
fn a_service_of_an_inactive_profile_is_not_obsolete() {
    let mut swarm = swarm();
    let (old, _) = run(&json!({"web": {}, "debug": {}, "gone": {}}), &swarm, false);
    swarm.services = old
        .services
        .into_iter()
        .map(|service| deployed(service.spec))
        .collect();
    let (stack, _) = run(&json!({"web": {}}), &swarm, false);
    let obsolete = obsolete_services(&stack, &swarm, &["debug".to_string()]);
    let names: Vec<&str> = obsolete
        .iter()
        .map(|service| service.spec.name.as_str())
        .collect();
    assert_eq!(names, ["shop_gone"]);
}
