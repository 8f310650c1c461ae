//! Tests kept volumes, missing paths, and the files that are sent to a remote swarm.

use serde_json::{Value, json};
use skep_model::api::stack::UnrecordedVolume;
use skep_model::{Labels, MountKind, ServiceSpec};

use super::placement::{mounting, on};
use super::{constraints, deployed, errors, run, spec, swarm};
use crate::core::plan::{obsolete_services, orphan_conflicts};
use crate::core::swarm_state::Swarm;
use crate::core::{diff, image_files, kept_volumes};

fn kept(spec: &ServiceSpec) -> Vec<&str> {
    kept_volumes::mounts(spec)
        .map(|mount| mount.target.as_str())
        .collect()
}

#[test]
fn anonymous_and_image_volumes_are_kept_for_each_slot() {
    let mut web = json!({"volumes": [
        {"type": "volume", "target": "/a/data"},
        {"type": "volume", "source": "data", "target": "/named"},
    ]});
    let image_volumes = ["/a/data", "/b/data/", "/named/"];
    let mut keeping = spec(web.clone());
    let before = keeping.clone();
    kept_volumes::add(&mut keeping, image_volumes);
    assert_eq!(kept(&keeping), ["/a/data", "/b/data"]);
    let mounts = &keeping.task.container.mounts;
    assert!(
        mounts[0].source.ends_with("{{.Service.ID}}-{{.Task.Slot}}") && mounts[0].source != mounts[2].source
    );
    let entry = kept_volumes::describe([(&keeping, Some(&before)); 2]).join("\n");
    assert_eq!(entry.matches("affinity=false").count(), 1, "{entry}");
    for part in [
        "stays on the node",
        "/a/data in its volume",
        "/b/data in a new volume",
    ] {
        assert!(entry.contains(part), "{entry}");
    }

    web["labels"] = json!({"skep.volume.affinity": "false"});
    let mut free = spec(web);
    kept_volumes::add(&mut free, image_volumes);
    assert!(kept(&free).is_empty() && free.task.container.mounts.len() == 2);
}

#[test]
fn a_deployed_service_keeps_its_nested_volume() {
    let mut deployed = spec(json!({"volumes": [{"type": "volume", "source": "data", "target": "/pg"}]}));
    kept_volumes::add(&mut deployed, ["/pg/kept", "/cache"]);
    let paths = ["/pg/data", "/pg/kept", "/pg", "/pgdata", "/cache/new"];
    assert_eq!(
        paths.map(|path| kept_volumes::is_nested(&deployed, path)),
        [true, false, false, false, false]
    );
}

#[test]
fn a_volume_is_nested_only_where_its_node_keeps_it() {
    let may_nest = |web: Value| kept_volumes::may_nest(&spec(web), &swarm(), "/pg/data");
    let volume = |name: &str| json!({"type": "volume", "source": name, "target": "/pg"});
    assert!(may_nest(json!({"volumes": [volume("data")]})));
    assert!(!may_nest(
        json!({"volumes": [volume("data")], "deploy": {"replicas": 2}})
    ));
    assert!(!may_nest(json!({"volumes": [volume("nfs")]})));
    assert!(!may_nest(
        json!({"volumes": [{"type": "volume", "target": "/pg"}]})
    ));
    assert!(!may_nest(
        json!({"volumes": [volume("data"), {"type": "volume", "target": "/pg/data"}]})
    ));
    assert!(!may_nest(json!({})));

    let mut external = spec(json!({"volumes": [volume("data")]}));
    external.task.container.mounts[0].volume.labels.clear();
    let mut swarm = swarm();
    assert!(!kept_volumes::may_nest(&external, &swarm, "/pg/data"));
    swarm.volumes.volumes.push(UnrecordedVolume {
        name: "shop_data".into(),
        node: "node1".into(),
        labels: Labels::new(),
        is_in_use: false,
    });
    assert!(kept_volumes::may_nest(&external, &swarm, "/pg/data"));
}

#[test]
fn a_missing_path_is_created_unless_the_service_is_placed() {
    let is_created = |web: Value, is_remote| {
        let (stack, _) = run(&json!({"web": web}), &swarm(), is_remote);
        stack.services[0].spec.task.container.mounts[0]
            .bind
            .create_mountpoint
    };
    assert!(is_created(mounting(&["/srv/new"]), false) && is_created(mounting(&["/srv/new"]), true));
    assert!(!is_created(mounting(&["/srv/photos"]), false));
    assert!(!is_created(mounting(&["/var/run/docker.sock"]), true));
    assert!(!is_created(
        on("node.role==worker", mounting(&["/srv/new"])),
        false
    ));
}

#[test]
fn the_plan_warns_once_that_a_missing_path_starts_empty() {
    let warnings = |path: &str, swarm: &Swarm, is_remote| {
        let services = json!({"db": mounting(&[path]), "web": mounting(&[path])});
        run(&services, swarm, is_remote).1.warnings
    };
    let mut swarm = swarm();
    for (is_remote, expected) in [
        (
            false,
            "/srv/new does not exist on node1, and will be created empty",
        ),
        (true, "if /srv/new does not exist on node1"),
    ] {
        let found = warnings("/srv/new", &swarm, is_remote);
        assert!(found.len() == 1 && found[0].starts_with(expected), "{found:?}");
    }
    assert!(warnings("/srv/photos", &swarm, false).is_empty());
    swarm.services.push(deployed(spec(mounting(&["/srv/new"]))));
    assert!(warnings("/srv/new", &swarm, true).is_empty());
}

#[test]
fn over_ssh_small_read_only_files_and_directories_are_sent() {
    let (stack, report) = run(
        &json!({"web": mounting(&["./app.conf:ro", "./src:ro"])}),
        &swarm(),
        true,
    );
    report.check().unwrap();
    let spec = &stack.services[0].spec;
    assert!(constraints(spec).is_empty());
    let container = &spec.task.container;
    let files = container.configs.iter().filter_map(|config| config.file.as_ref());
    let files: Vec<&str> = files.map(|file| file.name.as_str()).collect();
    assert_eq!(files, ["/relative0", "/relative1/main", "/relative1/lib/.keep"]);
    let dirs = container.mounts.iter();
    let dirs: Vec<_> = dirs
        .map(|mount| (mount.kind(), mount.target.as_str(), mount.read_only))
        .collect();
    assert_eq!(
        dirs,
        ["/relative1", "/relative1/cache"].map(|dir| (MountKind::Tmpfs, dir, true))
    );
    assert_eq!(stack.secrets_and_configs.len(), 3);
}

#[test]
fn over_ssh_other_relative_mounts_are_refused_with_the_ways_out() {
    for (mount, reason) in [
        ("./app.conf", "add :ro"),
        ("./src", "add :ro"),
        ("./missing:ro", "does not exist"),
        ("./linked:ro", "is a link"),
        ("./many:ro", "more than 100 entries"),
    ] {
        let error = errors(mounting(&[mount]), &swarm(), true);
        assert!(
            error.contains(reason) && error.ends_with("or deploy on the manager"),
            "{error}"
        );
    }
}

#[test]
fn a_subpath_that_a_dependency_creates_gets_no_files_of_the_image() {
    for (depends_on, is_copied) in [(json!({}), true), (json!({"init": {}}), false)] {
        let mount =
            json!({"type": "volume", "source": "data", "target": "/d", "volume": {"subpath": "part"}});
        let services =
            json!({"init": mounting(&["data"]), "web": {"volumes": [mount], "depends_on": depends_on}});
        let web = run(&services, &swarm(), false).0.services.remove(1).spec;
        assert_eq!(web.task.container.mounts[0].volume.no_copy, !is_copied);
    }
}

#[test]
fn a_mount_is_late_if_another_service_can_write_to_its_new_volume_first() {
    let service = |image: &str, volume: &str, depends_on: Value| {
        let mut service = mounting(&[volume]);
        service["image"] = json!(image);
        service["depends_on"] = depends_on;
        service
    };
    let late = |services: &Value, swarm: &Swarm| {
        let stack = run(services, swarm, false).0;
        let mounts = image_files::late_mounts(&Vec::from_iter(&stack.services), swarm);
        Vec::from_iter(mounts.iter().map(|mount| mount.image.to_string())).join(" ")
    };
    let services = json!({
        "init": service("init:1", "data", json!({})),
        "between": {"depends_on": {"init": {}}},
        "twin": service("init:1", "data:ro", json!({})),
        "web": service("web:1", "data:ro", json!({"init": {}})),
        "writer": service("writer:1", "data", json!({"between": {}, "twin": {}})),
    });
    assert_eq!(late(&services, &swarm()), "web:1 writer:1");
    let mut with_volume = swarm();
    with_volume.volumes.known_names.insert("shop_data".to_string());
    assert_eq!(late(&services, &with_volume), "");
}

fn with_volume(name: &str, read_only: bool) -> Value {
    json!({"volumes": [{"type": "volume", "source": name, "target": "/data", "read_only": read_only}]})
}

#[test]
fn a_missing_external_volume_is_refused() {
    let mut swarm = swarm();
    let error = |swarm: &Swarm| errors(with_volume("foreign", false), swarm, false);
    assert!(error(&swarm).starts_with("external volume foreign was not found on any node. "));
    swarm.volumes.unreachable.push("node2".to_string());
    assert!(error(&swarm).contains("on any node (node2 did not respond)"));
    swarm.volumes.known_names.insert("foreign".to_string());
    assert_eq!(error(&swarm), "");
}

#[test]
fn a_new_service_must_not_write_to_the_volume_of_an_orphan() {
    let mut swarm = swarm();
    swarm.services.push(deployed(spec(with_volume("data", false))));
    let conflicts = |service: Value| {
        let (stack, _) = run(&json!({"renamed": service}), &swarm, false);
        orphan_conflicts(&stack, &swarm, &obsolete_services(&stack, &swarm, &[])).concat()
    };
    let error = conflicts(with_volume("data", false));
    assert!(
        error.contains("volume shop_data of service shop_web") && error.contains("--prune"),
        "{error}"
    );
    assert_eq!(conflicts(with_volume("data", true)), "");
    assert_eq!(conflicts(with_volume("nfs", false)), "");
}

#[test]
fn the_plan_names_a_replaced_volume() {
    let [old, new] = ["data", "nfs"].map(|name| spec(with_volume(name, false)));
    let replaced = "volume at /data: shop_data -> nfs. The service starts without the data in shop_data";
    assert_eq!(diff::describe(&old, &new), ["Mounts", replaced]);
    assert_eq!(
        diff::describe(&old, &spec(json!({})))[1],
        replaced.replace("nfs", "none")
    );
    let mut moved = old.clone();
    moved.task.container.mounts[0].target = "/elsewhere".to_string();
    assert_eq!(diff::describe(&old, &moved), ["Mounts"]);
}

#[test]
fn each_warning_is_printed_once_and_the_dangerous_ones_last() {
    let on_host = json!({"network_mode": "host", "ports": [{"target": 80, "published": "80"}]});
    let (_, mut report) = run(
        &json!({"a": mounting(&["/srv/new"]), "b": on_host, "c": on_host}),
        &swarm(),
        false,
    );
    report.warn("a later remark".to_string());
    let lines = report.warning_lines();
    assert_eq!(lines.len(), 3, "{lines:?}");
    assert!(
        lines[0].starts_with("services.b.ports, services.c.ports: ignored"),
        "{lines:?}"
    );
    assert!(lines[2].contains("will be created empty"), "{lines:?}");
}

#[test]
fn the_plan_warns_if_an_init_job_can_write_the_file_of_a_secret() {
    let warns = |source: &str, condition: &str| {
        let web = json!({"secrets": [{"source": "token"}], "depends_on": {"init": {"condition": condition}}});
        let (_, report) = run(&json!({"init": mounting(&[source]), "web": web}), &swarm(), false);
        let expected = "the secret in /project/src/token is read before the job init runs";
        report.warnings.iter().any(|warning| warning.contains(expected))
    };
    let sources = ["./src", "./src/token", "./src:ro", "./many", "data"];
    assert_eq!(
        sources.map(|source| warns(source, "service_completed_successfully")),
        [true, true, false, false, false]
    );
    assert!(!warns("./src", "service_started"));
}
