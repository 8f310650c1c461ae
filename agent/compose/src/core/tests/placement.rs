//! Tests which services share a node, which node that is, and which conflicts are refused.

use serde_json::{Value, json};
use skep_model::api::stack::{RecordedVolume, UnrecordedVolume};
use skep_model::{Platform, ServiceSpec};
use skep_orchestrator::placement_labels::{
    GROUP_LABEL, IGNORE_CONSTRAINTS_LABEL, group_generic_resources, group_reservations,
};

use super::{constraints, deployed, run, swarm};
use crate::core::desired_stack::{PROJECT_LABEL, Stack};
use crate::core::platforms;
use crate::core::swarm_state::Swarm;

/// Returns a service with these mounts. Each is a volume's name, an absolute path, or a path that begins with
/// `./`. It may end with `:ro`.
pub fn mounting(sources: &[&str]) -> Value {
    let mount = |(index, entry): (usize, &&str)| {
        let source = entry.trim_end_matches(":ro");
        let (kind, source, target) = match source.strip_prefix("./") {
            Some(path) => ("bind", format!("/project/{path}"), "/relative"),
            None if source.starts_with('/') => ("bind", source.to_string(), "/absolute"),
            None => ("volume", source.to_string(), "/absolute"),
        };
        let target = format!("{target}{index}");
        json!({"type": kind, "source": source, "target": target, "read_only": entry.ends_with(":ro"), "bind": {}})
    };
    json!({"volumes": sources.iter().enumerate().map(mount).collect::<Vec<_>>()})
}

pub fn on(constraint: &str, mut service: Value) -> Value {
    service["deploy"]["placement"]["constraints"] = json!([constraint]);
    service
}

fn with(key: &str, value: Value, mut service: Value) -> Value {
    service[key] = value;
    service
}

/// Returns a swarm with these records, given as volume, node and user.
fn recorded(records: &[(&str, &str, &str)]) -> Swarm {
    let record = |(name, node, user): &(&str, &str, &str)| RecordedVolume {
        name: name.to_string(),
        node: node.to_string(),
        users: vec![user.to_string()],
    };
    Swarm {
        records: records.iter().map(record).collect(),
        ..swarm()
    }
}

fn deploy(services: &Value, swarm: &mut Swarm) {
    let stack = accepted(services, swarm);
    swarm.services = stack
        .services
        .into_iter()
        .map(|service| deployed(service.spec))
        .collect();
    swarm
        .services
        .iter_mut()
        .for_each(|service| service.id = "id".into());
}

#[track_caller]
fn accepted(services: &Value, swarm: &Swarm) -> Stack {
    let (stack, report) = run(services, swarm, false);
    report.check().unwrap();
    stack
}

/// Returns the group and the constraints of each service, in the order of their names.
#[track_caller]
fn placed(services: &Value, swarm: &Swarm) -> Vec<String> {
    let describe = |spec: &ServiceSpec| {
        let group = spec.labels.get(GROUP_LABEL).map_or("", String::as_str);
        format!("[{group}] {}", constraints(spec).join(" "))
            .trim()
            .replace("node.hostname==", "")
    };
    let stack = accepted(services, swarm);
    stack
        .services
        .iter()
        .map(|service| describe(&service.spec))
        .collect()
}

fn refusal(services: &Value, swarm: &Swarm) -> String {
    run(services, swarm, false).1.errors.join("\n")
}

#[test]
fn a_group_follows_the_member_that_needs_this_host() {
    let services = json!({"app": mounting(&["static"]), "nginx": mounting(&["static:ro", "./app.conf:ro"])});
    assert_eq!(placed(&services, &swarm()), ["[static] node1"; 2]);
    let expected = "shop_app, shop_nginx run on node1\n    the tasks share static\n    \
        shop_nginx mounts /project/app.conf on node1";
    assert_eq!(accepted(&services, &swarm()).placement, [expected]);
}

#[test]
fn volumes_alone_give_a_group_no_constraint() {
    let services = json!({
        "backup": mounting(&["a:ro", "b:ro"]), "db": mounting(&["a"]), "lone": mounting(&["c", "nfs"]),
        "nfs": mounting(&["nfs"]), "replicas": with("scale", json!(2), mounting(&["d"])),
        "socket": mounting(&["memory"]), "web": mounting(&["b", "memory"]),
    });
    let group = "[a,b,memory]";
    let expected = [group, group, "[]", "[]", "[d]", group, group];
    assert_eq!(placed(&services, &swarm()), expected);
    assert_eq!(
        placed(&services, &recorded(&[("a", "node3", "shop_db.1")])),
        expected
    );
}

#[test]
fn each_run_of_a_job_gets_the_same_volume() {
    let job = |sources: &[&str]| with("deploy", json!({"mode": "replicated-job"}), mounting(sources));
    let services = json!({"local": job(&["a"]), "remote": job(&["nfs"])});
    assert_eq!(placed(&services, &swarm()), ["[a]", "[]"]);
}

#[test]
fn only_what_belongs_to_one_host_pins() {
    for (service, is_pinned) in [
        (mounting(&["/srv/photos"]), true),
        (mounting(&["/srv/missing"]), true),
        (mounting(&["/:ro"]), true),
        (mounting(&["disk"]), true),
        (with("scale", json!(2), mounting(&["/srv/photos"])), true),
        (json!({"privileged": true}), true),
        (json!({"devices": ["/dev/ttyUSB0"]}), true),
        (json!({"network_mode": "host"}), true),
        (
            json!({"extra_hosts": ["host.docker.internal=host-gateway"]}),
            true,
        ),
        (json!({"devices": ["/dev/net/tun"]}), false),
        (
            mounting(&["/etc/localtime:ro", "/var/run/docker.sock", "/sys/fs/cgroup"]),
            false,
        ),
        (
            with("deploy", json!({"mode": "global"}), mounting(&["/srv/photos"])),
            false,
        ),
    ] {
        let expected = if is_pinned { "[] node1" } else { "[]" };
        assert_eq!(
            placed(&json!({"web": service}), &swarm()),
            [expected],
            "{service}"
        );
    }
}

#[test]
fn a_path_stays_on_its_node_in_later_deployments() {
    let services = json!({"web": mounting(&["/srv/photos"])});
    let mut swarm = swarm();
    deploy(&services, &mut swarm);
    swarm.node = "node2".to_string();
    assert_eq!(placed(&services, &swarm), ["[] node1"]);
    assert!(refusal(&json!({"web": mounting(&["./src"])}), &swarm).contains("writes to files on node1"));

    // `docker stack deploy` has left the choice to the scheduler.
    swarm.services[0].spec.task.placement = None;
    let task = json!({"ServiceID": "id", "NodeID": "node3", "DesiredState": "running"});
    swarm.tasks.push(serde_json::from_value(task).unwrap());
    assert_eq!(placed(&services, &swarm), ["[] node3"]);
}

#[test]
fn a_path_stays_on_its_node_when_another_service_takes_it_over() {
    let mut swarm = swarm();
    let first = json!({"db": mounting(&["/srv/db"]), "files": mounting(&["./src"]), "web": {}});
    deploy(&first, &mut swarm);
    swarm.node = "node2".to_string();
    for key in ["renamed", "web"] {
        for (path, expected) in [
            ("/srv/db", "[] node1"),
            ("/srv:ro", "[] node1"),
            ("/srv/other", "[] node2"),
        ] {
            assert_eq!(placed(&json!({key: mounting(&[path])}), &swarm), [expected]);
        }
        let error = refusal(&json!({key: mounting(&["./src"])}), &swarm);
        assert!(error.contains("shop_files writes to files on node1"), "{error}");
    }
}

#[test]
fn explicit_placement_wins() {
    let worker = "node.role==worker";
    let privileged = json!({"web": on(worker, json!({"privileged": true}))});
    assert_eq!(placed(&privileged, &swarm()), [format!("[] {worker}")]);
    assert!(
        accepted(&privileged, &swarm()).services[0]
            .spec
            .task
            .container
            .is_privileged()
    );
    let path = json!({"a": mounting(&["/srv/x/y:ro"]), "b": on(worker, mounting(&["/srv/x"]))});
    assert_eq!(
        placed(&path, &swarm()),
        vec![format!("[/srv/x,/srv/x/y] {worker}"); 2]
    );

    let warnings = |services: &Value| run(services, &swarm(), false).1.warnings.join("\n");
    let spread = json!({"web": on(worker, with("scale", json!(2), mounting(&["a"])))});
    assert_eq!(placed(&spread, &swarm()), [format!("[] {worker}")]);
    assert!(warnings(&spread).contains("each node has its own volume a"));
    let mut apart =
        json!({"a": on("node.hostname==node1", mounting(&["a"])), "b": on(worker, mounting(&["a"]))});
    assert_eq!(
        placed(&apart, &swarm()),
        ["[] node1".to_string(), format!("[] {worker}")]
    );
    assert!(warnings(&apart).contains("each node has its own files"));
    apart["c"] = mounting(&["a:ro"]);
    assert!(refusal(&apart, &swarm()).contains("choose a node for shop_c too"));
}

#[test]
fn a_group_that_needs_two_nodes_is_refused() {
    let two = recorded(&[("a", "node2", "shop_db.1"), ("b", "node3", "shop_web.1")]);
    let mut services = json!({"db": mounting(&["a"]), "web": mounting(&["b"])});
    assert_eq!(refusal(&services, &two), "");
    services["backup"] = mounting(&["a:ro", "b:ro"]);
    assert!(refusal(&services, &two).contains("But a has data on node2, and b has data on node3"));

    let mut services = json!({"db": mounting(&["a"]), "web": mounting(&["a:ro", "./src"])});
    assert!(refusal(&services, &two).contains("/project/src on node1, and a has data on node2"));
    services["web"]["labels"] = json!({IGNORE_CONSTRAINTS_LABEL: "true"});
    assert!(
        accepted(&services, &two).services[0]
            .spec
            .labels
            .contains_key(IGNORE_CONSTRAINTS_LABEL)
    );
    services["db"] = on("node.role==worker", mounting(&["a"]));
    assert!(refusal(&services, &swarm()).contains("exclude that node"));

    let mut services = json!({"db": mounting(&["a"]), "web": mounting(&["a"])});
    let split = recorded(&[("a", "node2", "shop_db.1"), ("a", "node3", "shop_web.1")]);
    assert!(refusal(&services, &split).contains("a has data on node2, and a has data on node3"));
    let leftover = recorded(&[("a", "node2", "shop_db.1"), ("a", "node3", "shop_db.2")]);
    assert_eq!(refusal(&services, &leftover), "");
    let mut in_use = leftover;
    deploy(&json!({"db": mounting(&["a"])}), &mut in_use);
    let task = json!({"ServiceID": "id", "NodeID": "node3", "DesiredState": "running"});
    in_use.tasks.push(serde_json::from_value(task).unwrap());
    assert!(refusal(&services, &in_use).contains("a has data on node3"));
    for key in ["db", "web"] {
        services[key]["ports"] = json!([{"mode": "host", "published": "80", "target": 80}]);
    }
    assert!(refusal(&services, &swarm()).contains("the host's port 80"));
}

#[test]
fn a_new_member_starts_with_data_that_the_scheduler_cannot_find() {
    let pins = |services: &Value, swarm: &Swarm| -> Vec<String> {
        let services = accepted(services, swarm).services.into_iter();
        services.filter_map(|service| service.volume_pin).collect()
    };
    let services = json!({"a": mounting(&["new"]), "b": mounting(&["new", "old"])});
    let mut swarm = swarm();
    swarm.volumes.volumes.push(UnrecordedVolume {
        name: "old".to_string(),
        node: "node3".to_string(),
        labels: [(PROJECT_LABEL.to_string(), "shop".to_string())].into(),
        is_in_use: false,
    });
    assert_eq!(pins(&services, &swarm), ["node.hostname==node3"; 2]);

    let mut swarm = super::swarm();
    deploy(&json!({"b": mounting(&[""])}), &mut swarm);
    let kept = &swarm.services[0].spec.task.container.mounts[0].source;
    let kept = kept.replace("{{.Service.ID}}-{{.Task.Slot}}", "id-1");
    swarm.records = recorded(&[(&kept, "node2", "shop_b.1")]).records;
    let services = json!({"a": mounting(&["new"]), "b": mounting(&["", "new"])});
    assert_eq!(pins(&services, &swarm), ["node.hostname==node2"; 2]);
}

#[test]
fn a_group_runs_on_the_platforms_of_all_its_images() {
    let share = |lists: [&[&str]; 2]| {
        let stack = accepted(&json!({"a": mounting(&["a"]), "b": mounting(&["a"])}), &swarm());
        let mut specs: Vec<ServiceSpec> = stack.services.into_iter().map(|service| service.spec).collect();
        let linux = |architecture: &&str| Platform {
            architecture: architecture.to_string(),
            os: "linux".to_string(),
        };
        for (spec, list) in specs.iter_mut().zip(lists) {
            spec.task.placement.get_or_insert_default().platforms = list.iter().map(linux).collect();
        }
        platforms::share(specs.iter_mut().collect(), None).ok()?;
        let platforms = specs[0]
            .task
            .placement
            .iter()
            .flat_map(|placement| &placement.platforms);
        Some(
            platforms
                .map(|platform| platform.architecture.as_str())
                .collect::<String>(),
        )
    };
    assert_eq!(share([&["amd64", "arm64"], &["amd64"]]).unwrap(), "amd64");
    assert_eq!(share([&[], &["arm64"]]).unwrap(), "arm64");
    assert_eq!(share([&["amd64"], &["arm64"]]), None);
}

#[test]
fn each_member_knows_the_reservations_of_its_group() {
    let generic = json!([{"discrete_resource_spec": {"kind": "gpu", "value": 3}}]);
    let reservations = json!({"cpus": 0.5, "memory": "3145728", "generic_resources": generic});
    let deploy = json!({"replicas": 2, "resources": {"reservations": reservations}});
    let services = json!({
        "db": with("mem_reservation", json!("1048576"), mounting(&["a"])),
        "lone": with("mem_reservation", json!("1048576"), mounting(&["b"])),
        "web": with("deploy", deploy, mounting(&["a"])),
    });
    let services = accepted(&services, &swarm()).services;
    let found = Vec::from_iter(services.iter().map(|service| group_reservations(&service.spec)));
    let total = [1_000_000_000, 7 << 20];
    assert_eq!(found, [total, [0, 0], total]);
    assert_eq!(group_generic_resources(&services[0].spec), [("gpu", 6)]);
}
