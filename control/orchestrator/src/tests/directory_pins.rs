//! Tests that a database in a bind mount stays on its node, and that everything else moves as in Swarm.

use skep_model::*;

use super::script::run_line;
use super::volume_backups::accept;
use super::world::{LEVEL, World, node, service_spec, slot_name};
use crate::conditions::{Evidence, evaluate, issues};
use crate::snapshot;
use crate::state::{By, should_run};
use crate::volume::data_choice::{self, Choice};
use crate::volume_data::local_volumes;

const DB: &str = "service create db --image postgres:17 --bind /var/lib/postgresql";
const PATH: &str = "/var/lib/postgresql";
/// The nodes of the test world have this volume with options. Here, they bind a local directory.
const EXTERNAL: &str = "nfs";

/// A swarm whose nodes report each mount of the image `postgres` as a database. `/nfs` is a shared file system.
struct Swarm(World);

impl Swarm {
    /// Runs the script while `n1` is the only node. Then `n2` joins, and `n1` gets more tasks than `n2`.
    fn at_level(level: u32, script: &str) -> Swarm {
        let mut swarm = Swarm(World::at_level(level));
        swarm.join("n1", "n1");
        swarm.run(script);
        swarm.join("n2", "n2");
        swarm.run("service create load --replicas 3 --constraint node.hostname==n1");
        swarm
    }

    fn new(script: &str) -> Swarm {
        Swarm::at_level(LEVEL, script)
    }

    fn raise_level(&mut self, level: u32) {
        let upgraded = ReportNode {
            id: "m1".into(),
            max_level: Some(feature_level::LATEST),
            ..ReportNode::default()
        };
        accept(&mut self.0, Change::ReportNode(upgraded));
        accept(&mut self.0, Change::RaiseLevel(RaiseLevel { level }));
    }

    fn join(&mut self, id: &str, hostname: &str) {
        let node = Node {
            id: id.into(),
            ..node(hostname)
        };
        accept(&mut self.0, Change::CreateNode(CreateNode { node }));
    }

    /// Runs commands that are separated by semicolons, and lets the swarm settle after each.
    fn run(&mut self, script: &str) -> &mut Swarm {
        for line in script.split(';') {
            self.0.now += SECOND;
            assert_eq!(run_line(&mut self.0, line), "", "{line}");
            self.settle();
        }
        self
    }

    fn settle(&mut self) {
        // The second pass ends restart delays and monitoring periods.
        for _ in 0..2 {
            self.0.settle();
            self.report();
            self.0.now += 10 * SECOND;
        }
        self.0.settle();
        self.report();
    }

    fn report(&mut self) {
        let state = self.0.state.clone();
        for node in state.ready_nodes() {
            let mut description = node.description.clone().unwrap();
            description.databases.clear();
            for task in state.tasks.by(By::LiveOn, &node.id) {
                let container = &task.spec.container;
                if container.image.starts_with("postgres") && task.status.state() >= TaskState::Starting {
                    let mounts = container.mounts.iter();
                    let on_host = mounts.filter(|mount| !mount.is_local_volume() || mount.source == EXTERNAL);
                    description.databases.extend(on_host.map(|mount| DatabaseMount {
                        task_id: task.id.clone(),
                        source: local_volumes::expanded(&state, task, mount.source.trim_end_matches('/')),
                        is_local: !mount.source.starts_with("/nfs"),
                    }));
                }
            }
            self.describe(&node.id, description);
        }
    }

    fn describe(&mut self, id: &str, description: NodeDescription) {
        let report = ReportNode {
            id: id.into(),
            description: Some(description),
            ..ReportNode::default()
        };
        accept(&mut self.0, Change::ReportNode(report));
    }

    /// Makes the node report one database.
    fn claim(&mut self, id: &str, slot: &str, source: &str, is_local: bool) {
        let mut description = node(id).description.unwrap();
        description.databases = vec![DatabaseMount {
            task_id: self.0.task(slot).unwrap().id.clone(),
            source: source.into(),
            is_local,
        }];
        self.describe(id, description);
    }

    fn current(&self, service: &str) -> Vec<&Task> {
        let tasks = self.0.state.tasks.by(By::Service, service).map(|task| &**task);
        let mut tasks = Vec::from_iter(tasks.filter(|task| should_run(task)));
        tasks.sort_by_key(|task| slot_name(task));
        tasks
    }

    /// The nodes of the service's tasks, by slot. A task without a node `waits`.
    fn nodes(&self, service: &str) -> String {
        let node = |task: &&Task| match task.node_id.is_empty() {
            true => "waits".to_string(),
            false => task.node_id.to_string(),
        };
        Vec::from_iter(self.current(service).iter().map(node)).join(" ")
    }

    fn error(&self, service: &str) -> &str {
        &self.current(service)[0].status.err
    }

    fn choose(&mut self, reference: &str, choice: &Choice) -> Result<(), String> {
        let pin = data_choice::find_directory(&self.0.state, reference).map_err(|error| error.message)?;
        let change = data_choice::directory_change(&self.0.state, pin.unwrap(), choice);
        let applied = self.0.apply(change.map_err(|error| error.message)?);
        self.settle();
        applied.rejection.map_or(Ok(()), |error| Err(error.message))
    }

    fn findings(&self) -> String {
        let evidence = Evidence {
            now: self.0.now / SECOND,
            ..Evidence::default()
        };
        let all = issues(&evaluate(&self.0.state, &evidence));
        Vec::from_iter(all.iter().map(|issue| issue.finding.to_line())).join("\n")
    }
}

fn on(node: &str) -> Choice {
    Choice::Node(node.to_string())
}

#[test]
fn a_database_waits_for_its_node_and_says_why() {
    for (away, problem, back) in [
        ("node drain n1", "is drained", "node active n1"),
        ("node down n1", "is down", "node up n1"),
        ("node pause n1;task db.1 failed", "is paused", "node active n1"),
    ] {
        let mut swarm = Swarm::new(DB);
        assert_eq!(swarm.run(away).nodes("db"), "waits", "{away}");
        let reason = format!("directory {PATH} is on n1, which {problem}");
        let choose = format!("skep volume choose {PATH} node:NODE");
        for text in [swarm.error("db").to_string(), swarm.findings()] {
            for part in [&reason, &choose, "skep.volume.affinity=false"] {
                assert!(text.contains(part), "{text}");
            }
        }
        let explained = run_line(&mut swarm.0, "explain db");
        assert!(explained.contains(&choose), "{explained}");
        assert_eq!(swarm.run(back).nodes("db"), "n1");
        assert!(!swarm.findings().contains(PATH));
    }
}

#[test]
fn the_pin_survives_what_the_pin_of_a_volume_survives() {
    let again = format!("service rm db;{DB}");
    for script in [
        "service update db --image postgres:18",
        "service update db --image postgres:18 --order start-first",
        "service update db --image postgres:18;service rollback db",
        "service update db --image busybox;service update db --image postgres:17",
        "service update db --replicas 0;service update db --replicas 1",
        "service update db --replicas 3;service update db --replicas 1",
        "service update db --constraint node.role==worker --env A=1",
        "service update db --unmount /var/lib/postgresql --bind /var/lib/postgresql/data/",
        &again,
    ] {
        let mut swarm = Swarm::new(DB);
        assert_eq!(swarm.run(script).nodes("db"), "n1", "{script}");
        assert_eq!(swarm.run("node drain n1").nodes("db"), "waits", "{script}");
        let state = &swarm.0.state;
        assert_eq!(state.directory_pins.len(), 1, "{script}");
        assert_eq!(snapshot::decode(&snapshot::encode(state)).unwrap(), *state);
    }
}

#[test]
fn a_renamed_service_finds_its_database() {
    let renamed = format!("service create pg --image postgres:17 --bind {PATH} --program db");
    for script in [
        format!("service rm db;{renamed} --image postgres:18"),
        format!("{renamed};service rm db"),
        format!("service update db --replicas 0;{renamed};service rm db"),
    ] {
        let mut swarm = Swarm::new(DB);
        assert_eq!(swarm.run(&script).nodes("pg"), "n1", "{script}");
        assert_eq!(swarm.run("node drain n1").nodes("pg"), "waits", "{script}");
        assert_eq!(swarm.0.state.directory_pins.len(), 1, "{script}");
    }
}

#[test]
fn ordinary_services_move_as_in_swarm() {
    for (options, nodes) in [
        // Uploads, a shared file system, a database that only reads, and a directory for each node.
        ("--image nginx --bind /srv/uploads", "n2"),
        ("--image postgres --bind /nfs/db", "n2"),
        ("--image postgres --read db", "n2"),
        ("--image postgres --bind /srv/{{.Node.Hostname}}", "n2"),
        (
            "--image postgres --bind /srv/db --label skep.volume.affinity=false",
            "n2",
        ),
        ("--image postgres --bind /srv/db --replicas 2", "n2 n2"),
        ("--image postgres --bind /srv/db --job 1", "n2"),
        ("--image postgres --bind /srv/db --global", "n2"),
    ] {
        let mut swarm = Swarm::new(&format!("service create db {options}"));
        assert!(swarm.0.state.directory_pins.is_empty(), "{options}");
        assert_eq!(swarm.run("node drain n1").nodes("db"), nodes, "{options}");
    }
}

#[test]
fn other_services_of_the_same_path_are_not_pinned() {
    for script in [
        // A backup sidecar, another database, and an application that reuses the path.
        "service create other --image restic",
        "service create other --image postgres:17",
        "service rm db;service create other --image nginx",
    ] {
        let mut swarm = Swarm::new(DB);
        swarm.run(&format!("node drain n1;{script} --bind {PATH}"));
        assert_eq!(swarm.nodes("other"), "n2", "{script}");
    }
}

#[test]
fn the_members_of_a_cluster_keep_their_own_nodes() {
    let mut swarm = Swarm::new(DB);
    swarm.run(&format!("service create db2 --image postgres:17 --bind {PATH}"));
    swarm.run("service update db --env A=1;service update db2 --env A=1");
    assert_eq!([swarm.nodes("db"), swarm.nodes("db2")], ["n1", "n2"]);
    swarm.run("node drain n2");
    assert!(
        swarm
            .error("db2")
            .contains(&format!("choose db2.1:{PATH} node:NODE"))
    );
    let refusal = swarm.choose(PATH, &on("n1")).unwrap_err();
    assert!(refusal.contains("several databases"), "{refusal}");
    // After a rename, each member takes one directory.
    swarm.run("node active n2;service rm db;service rm db2");
    for name in ["a", "b"] {
        swarm.run(&format!(
            "service create {name} --image postgres:17 --bind {PATH}"
        ));
    }
    assert_ne!(swarm.nodes("a"), swarm.nodes("b"));
}

#[test]
fn each_release_lets_the_task_run_and_pins_it_anew() {
    for script in [
        "service update db --label skep.volume.affinity=false;service update db --label skep.volume.affinity=true",
        "service update db --constraint node.hostname!=n1;service update db --constraint node.role==worker",
        "node down n1;node rm n1",
    ] {
        let mut swarm = Swarm::new(DB);
        assert_eq!(
            swarm.run("node drain n1").run(script).nodes("db"),
            "n2",
            "{script}"
        );
        swarm.join("n3", "n3");
        assert_eq!(swarm.run("node drain n2").nodes("db"), "waits", "{script}");
        assert!(swarm.error("db").contains("is on n2"), "{script}");
    }
}

#[test]
fn a_user_chooses_the_node_while_the_database_does_not_run() {
    let mut swarm = Swarm::new(DB);
    let refusal = swarm.choose(PATH, &on("n2")).unwrap_err();
    assert!(refusal.contains("scale it to 0 first"), "{refusal}");
    swarm.run("node down n1");
    assert!(swarm.choose(PATH, &on("n1")).unwrap_err().contains("is down"));
    assert!(
        swarm
            .choose(PATH, &Choice::Empty)
            .unwrap_err()
            .contains("node:NODE")
    );
    assert_eq!(swarm.choose(PATH, &on("n2")), Ok(()));
    assert_eq!(swarm.nodes("db"), "n2");
    // The old node still reports its task when it returns.
    assert_eq!(swarm.run("node up n1;node drain n2").nodes("db"), "waits");
}

#[test]
fn a_change_of_the_node_releases_nothing() {
    let mut swarm = Swarm::new(&format!("{DB} --constraint node.labels.old!=true"));
    assert_eq!(swarm.run("node label n1 old=true").nodes("db"), "waits");
    assert!(swarm.error("db").contains("constraints not satisfied"));
}

#[test]
fn a_rollback_returns_to_the_database_if_the_new_task_never_ran() {
    let mut swarm = Swarm::new(DB);
    for line in [
        "service update db --constraint node.hostname==n2",
        "plan",
        "obey",
        "plan",
        "task db.1 starting",
    ] {
        run_line(&mut swarm.0, line);
    }
    assert_eq!(swarm.nodes("db"), "n2");
    swarm.claim("n2", "db.1", PATH, true);
    run_line(&mut swarm.0, "task db.1 failed");
    assert_eq!(swarm.run("service rollback db").nodes("db"), "n1");
}

#[test]
fn an_update_waits_with_the_task_and_does_not_fail() {
    let mut swarm = Swarm::new(DB);
    swarm.run("node drain n1;service update db --image postgres:18 --on-failure rollback;advance 86400");
    assert_eq!(swarm.run("node active n1").nodes("db"), "n1");
    assert_eq!(swarm.current("db")[0].spec.container.image, "postgres:18");
}

#[test]
fn a_rejoined_host_gets_its_database_back() {
    let mut swarm = Swarm::new(DB);
    let leave = ReportNode {
        id: "n1".into(),
        is_leaving: true,
        state: Some(NodeState::Down.into()),
        ..ReportNode::default()
    };
    accept(&mut swarm.0, Change::ReportNode(leave));
    swarm.settle();
    assert!(swarm.error("db").contains("has left the swarm"));
    swarm.join("again", "n1");
    swarm.settle();
    assert_eq!(swarm.nodes("db"), "again");

    let mut swarm = Swarm::new(DB);
    swarm.run("node down n1");
    swarm.join("again", "n1");
    swarm.run("service create more --replicas 3 --constraint node.id==again");
    assert_eq!(swarm.run("node rm n1").nodes("db"), "again");
}

#[test]
fn a_running_task_is_pinned_when_the_level_rises() {
    let mut swarm = Swarm::at_level(1, DB);
    let description = swarm.0.state.nodes["n1"].description.as_ref().unwrap();
    assert!(description.databases.is_empty() && swarm.0.state.directory_pins.is_empty());
    let task_id = swarm.current("db")[0].id.clone();
    swarm.raise_level(feature_level::DATABASES);
    swarm.settle();
    assert_eq!(swarm.current("db")[0].id, task_id);
    assert_eq!(swarm.run("node drain n1").nodes("db"), "waits");
}

#[test]
fn the_replica_that_a_scale_down_leaves_is_pinned() {
    let mut swarm = Swarm::new(&format!("{DB} --replicas 0"));
    swarm.run("service update db --replicas 3;service update db --replicas 1");
    let node = swarm.nodes("db");
    swarm.run(&format!(
        "service update db --replicas 0;node drain {node};service update db --replicas 1"
    ));
    assert_eq!(swarm.nodes("db"), "waits");
}

#[test]
fn each_slot_stays_with_a_directory_of_its_own() {
    let mut swarm = Swarm::new(
        "service create db --image postgres --replicas 2 --bind /srv/{{.Task.Slot}} --label skep.rebalance=true",
    );
    assert_eq!(swarm.nodes("db"), "n1 n1");
    swarm.run("service update db --replicas 3;node drain n1");
    assert_eq!(swarm.nodes("db"), "waits waits n2");
}

#[test]
fn a_volume_that_binds_a_directory_counts_as_a_bind_mount() {
    for (flags, nodes) in [("rw,bind", "waits"), ("addr=10.0.0.1", "n2")] {
        let mut swarm = Swarm::new("advance 1");
        let mut spec = service_spec("db", 1);
        spec.task.container.image = "postgres".into();
        let mut mount = Mount {
            kind: MountKind::Volume.into(),
            source: "data".into(),
            target: "/data".into(),
            ..Mount::default()
        };
        let options = [("o", flags), ("device", "/root/db")];
        mount.volume.driver.options = options.map(|(key, value)| (key.into(), value.into())).into();
        spec.task.container.mounts.push(mount);
        swarm.run("node pause n2");
        accept(
            &mut swarm.0,
            Change::CreateService(CreateService {
                id: "db".into(),
                spec,
            }),
        );
        swarm.settle();
        assert_eq!(swarm.run("node active n2;node drain n1").nodes("db"), nodes);
    }
}

#[test]
fn an_external_volume_that_binds_a_directory_is_pinned_from_its_level() {
    let create = format!("service create db --image postgres --volume {EXTERNAL}");
    let mut old = Swarm::at_level(feature_level::DATABASES, &create);
    assert_eq!(old.run("node drain n1").nodes("db"), "n2");

    let mut swarm = Swarm::new(&create);
    swarm.run(&format!(
        "service update db --image postgres:18;service rm db;{create}"
    ));
    assert_eq!(swarm.run("node drain n1").nodes("db"), "waits");
    let error = swarm.error("db");
    for part in ["volume nfs is on n1", "skep volume choose nfs node:NODE"] {
        assert!(error.contains(part), "{error}");
    }
    assert_eq!(swarm.choose(EXTERNAL, &on("n2")), Ok(()));
    assert_eq!(swarm.nodes("db"), "n2");
}

#[test]
fn an_external_volume_moves_unless_it_has_one_local_database() {
    for options in [
        "--image busybox",
        "--image postgres --label skep.volume.affinity=false",
    ] {
        let mut swarm = Swarm::new(&format!("service create db --volume {EXTERNAL} {options}"));
        assert_eq!(swarm.run("node drain n1").nodes("db"), "n2", "{options}");
    }
    let mut swarm = Swarm::new(&format!("service create db --volume {EXTERNAL}"));
    swarm.claim("n1", "db.1", EXTERNAL, false);
    assert!(swarm.0.state.directory_pins.is_empty());
}

#[test]
fn an_ordinary_volume_is_left_to_its_record() {
    let mut swarm = Swarm::new("service create db --volume data");
    swarm.claim("n1", "db.1", "data", true);
    assert!(swarm.0.state.directory_pins.is_empty());
}

#[test]
fn a_directory_that_becomes_shared_is_released() {
    let mut swarm = Swarm::new(DB);
    swarm.claim("n1", "db.1", PATH, false);
    assert!(swarm.0.state.directory_pins.is_empty());
}

#[test]
fn a_node_pins_only_the_mounts_of_its_own_tasks() {
    let mut swarm = Swarm::new("service create db --bind /srv/db");
    swarm.claim("n2", "db.1", "/srv/db", true);
    swarm.claim("n1", "db.1", "/etc", true);
    assert!(swarm.0.state.directory_pins.is_empty());
}

#[test]
fn the_pin_is_no_volume_and_keeps_the_volumes_of_its_task() {
    let mut swarm = Swarm::new(&format!("{DB} --volume logs"));
    let names = Vec::from_iter(swarm.0.state.volumes.values().map(|record| record.name.as_str()));
    assert_eq!(names, ["logs"]);
    let refusal = run_line(&mut swarm.0, "move start m logs n1 n2");
    assert!(refusal.contains("would stay behind"), "{refusal}");
    swarm.run("node drain n1");
    assert_eq!(swarm.choose(PATH, &on("n2")), Ok(()));
    let error = swarm.error("db");
    assert!(error.contains("is on n2, but volume logs is on n1"), "{error}");
}

#[test]
fn a_labelled_directory_is_left_to_its_volume_record() {
    let swarm = Swarm::new(
        "service create db --image postgres --bind /srv/db --label skep.volume.bind-mounts=/srv/db",
    );
    assert_eq!(
        (swarm.0.state.volumes.len(), swarm.0.state.directory_pins.len()),
        (1, 0)
    );
}

#[test]
fn a_group_waits_with_its_database() {
    let group = "--label skep.volume.group=shop";
    let mut swarm = Swarm::new(&format!("{DB} {group};service create app {group}"));
    assert_eq!(swarm.run("node drain n1").nodes("app"), "waits");
    swarm.run("node active n1");
    assert_eq!([swarm.nodes("db"), swarm.nodes("app")], ["n1", "n1"]);
}
