//! An image's `VOLUME` below a named volume, as in `postgres:17` with a mount on `/var/lib/postgresql`. PostgreSQL
//! must have each of its commits in each new task. Other anonymous volumes must behave as in Swarm.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use nix::sys::signal::Signal;
use serde_json::Value;
use skep_tests::engine::Engine;
use skep_tests::suite::{Test, slow};
use skep_tests::swarm::TaskContainer;
use skep_tests::{Cluster, Node, images, swarm, wait};

use super::backups::{BACKUP_TIMEOUT, POLL_INTERVAL, skep};
use super::replication::last_change;

pub const TESTS: &[Test<()>] = &[
    slow("a_nested_volume_keeps_every_commit", |()| keeps_commits()),
    slow("a_nested_volume_never_starts_empty", |()| {
        let mut engines = [Engine::System, Engine::Newest].into_iter();
        engines.try_for_each(|engine| never_starts_empty(engine).context(engine.name()))
    }),
    slow("a_nested_volume_is_adopted", |()| is_adopted()),
    slow("a_nested_volume_works_with_userns_remap", |()| {
        with_remapped_users()
    }),
    slow("a_nested_volume_changes_no_other_volume", |()| other_volumes()),
];

const MOUNT: &str = "src=pg,dst=/var/lib/postgresql";
/// Like the entry point of `postgres:17`, but `nobody` cannot repair a wrong owner.
const START: &str = "#!/bin/sh -e
[ -s $PGDATA/PG_VERSION ] || initdb --no-sync --no-locale --wal-segsize=1
rm -f $PGDATA/postmaster.pid
exec postgres -k /tmp -c listen_addresses= -c shared_buffers=8MB";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn sh(node: &Node, script: &str) -> Result<String> {
    node.exec(&["sh", "-ec", script])?.ok()
}

/// Makes an image from what `script` does to `base`.
fn build_image(node: &Node, name: &str, base: &str, script: &str, changes: &[&str]) -> Result<()> {
    node.engine(&[
        "run",
        "--name=template",
        "--network=none",
        "--user=0",
        base,
        "sh",
        "-ec",
        script,
    ])?
    .ok()?;
    let mut commit = vec!["commit"];
    commit.extend(changes.iter().flat_map(|change| ["--change", change]));
    node.engine(&[&commit[..], &["template", name]].concat())?.ok()?;
    node.engine(&["rm", "template"])?.ok().map(drop)
}

/// Like [`swarm::containers`], but works without the agents.
fn running(cluster: &Cluster, service: &str) -> Result<Vec<TaskContainer>> {
    let label = format!("--filter=label=com.docker.swarm.service.name={service}");
    let mut all = Vec::new();
    for node in &cluster.nodes {
        let rows = node
            .engine(&["ps", "--no-trunc", &label, "--format={{.ID}} {{.Names}}"])?
            .ok()?;
        all.extend(
            rows.lines()
                .filter_map(|row| row.split_once(' '))
                .map(|(id, name)| TaskContainer {
                    node: node.number(),
                    id: id.to_string(),
                    name: name.to_string(),
                }),
        );
    }
    Ok(all)
}

/// Waits until `count` containers of the service run, and none of them is in `old`.
fn new_tasks(
    cluster: &Cluster,
    service: &str,
    count: usize,
    old: &[TaskContainer],
) -> Result<Vec<TaskContainer>> {
    let found = wait::every(POLL_INTERVAL, "new tasks", BACKUP_TIMEOUT / 2, || {
        let mut all = running(cluster, service)?;
        let is_new = all.iter().all(|task| old.iter().all(|old| old.id != task.id));
        ensure!(
            all.len() == count && is_new,
            "{}",
            cluster
                .node(1)
                .docker_ok(&["service", "ps", "--no-trunc", service])?
        );
        all.sort_by(|a, b| a.short_name().cmp(b.short_name()));
        Ok(Some(all))
    });
    Ok(found?.0)
}

/// A swarm with one PostgreSQL server.
struct Database {
    cluster: Cluster,
    service: Cell<&'static str>,
    commits: Cell<u64>,
}

impl Database {
    fn new(cluster: Cluster) -> Result<Database> {
        images::import_databases(&cluster.nodes)?;
        let script = format!("echo '{START}' >/start.sh; chmod 755 /start.sh; mkdir -p /var/lib/postgresql/data; cd /var/lib/postgresql
            chown -R nobody:nogroup .; chmod 700 data");
        let env = "ENV PGDATA=/var/lib/postgresql/data PGHOST=/tmp PGDATABASE=postgres PGUSER=nobody TZ=GMT";
        let changes = [
            "VOLUME /var/lib/postgresql/data",
            "USER nobody",
            env,
            r#"CMD ["/start.sh"]"#,
        ];
        for node in &cluster.nodes {
            build_image(node, "postgres", "databases", &script, &changes)?;
        }
        swarm::form_with_managers(&cluster, 1)?;
        Ok(Database {
            cluster,
            service: Cell::new("db"),
            commits: Cell::new(0),
        })
    }

    fn manager(&self) -> &Node {
        self.cluster.node(1)
    }

    fn create(&self, name: &'static str) -> Result<()> {
        self.service.set(name);
        self.create_with(name, "postgres")
    }

    /// `rest` has further options, the image and its command.
    fn create_with(&self, name: &str, rest: &str) -> Result<()> {
        let create = format!(
            "service create -dq --no-resolve-image --restart-delay 1s --name {name} --mount {MOUNT} {rest}"
        );
        self.manager().docker_ok(&words(&create)).map(drop)
    }

    fn wait_for_error(&self, service: &str, expected: &str) -> Result<()> {
        let shown = wait::every(POLL_INTERVAL, expected, BACKUP_TIMEOUT / 2, || {
            let tasks = self
                .manager()
                .docker_ok(&["service", "ps", "--no-trunc", service])?;
            ensure!(tasks.contains(expected), "{tasks}");
            Ok(Some(()))
        });
        shown.map(drop)
    }

    fn task(&self) -> Result<TaskContainer> {
        Ok(new_tasks(&self.cluster, self.service.get(), 1, &[])?.remove(0))
    }

    /// Checks that the server has exactly the commits so far, and adds one.
    fn commit(&self) -> Result<()> {
        let task = self.task()?;
        let sql = |text: &str| {
            self.cluster
                .node(task.node)
                .engine(&["exec", &task.id, "psql", "-qAt", "-c", text])?
                .ok()
        };
        let (count, _) = wait::every(POLL_INTERVAL, "the server", BACKUP_TIMEOUT / 2, || {
            sql("CREATE TABLE IF NOT EXISTS commits ()")?;
            sql("SELECT count(*) FROM commits").map(Some)
        })?;
        let expected = self.commits.get();
        ensure!(
            count.trim() == expected.to_string(),
            "the server has {count} of {expected} commits"
        );
        self.commits.set(expected + 1);
        sql("INSERT INTO commits DEFAULT VALUES").map(drop)
    }

    /// Commits in the task that `change` brings about.
    fn replace<T>(&self, what: &str, change: impl FnOnce(&TaskContainer) -> Result<T>) -> Result<()> {
        println!("    {what}");
        let old = self.task()?;
        change(&old)?;
        let new = new_tasks(&self.cluster, self.service.get(), 1, std::slice::from_ref(&old))?.remove(0);
        let time = |task: &TaskContainer, field: &str| -> Result<Timestamp> {
            let format = format!("--format={{{{.State.{field}}}}}");
            Ok(self
                .cluster
                .node(task.node)
                .engine(&["inspect", &format, &task.id])?
                .ok()?
                .trim()
                .parse()?)
        };
        if what == "start-first" {
            ensure!(
                time(&old, "FinishedAt")? < time(&new, "StartedAt")?,
                "two servers have run"
            );
        }
        self.commit().context(what.to_string())
    }

    fn update(&self, order: &str) -> Result<()> {
        let update = format!(
            "service update -dq --no-resolve-image --force --update-order {order} {}",
            self.service.get()
        );
        self.replace(order, |_| self.manager().docker_ok(&words(&update)))
    }

    fn deploy_again(&self, name: &'static str) -> Result<()> {
        self.replace(&format!("a new deployment as {name}"), |_| {
            swarm::remove(&self.cluster, &[self.service.get()])?;
            self.create(name)
        })
    }

    fn start_backups(&self) -> Result<()> {
        let repository = Path::new("/var/lib")
            .join(self.cluster.directory().strip_prefix("/run")?)
            .join("repository");
        skep(
            self.manager(),
            &format!("volume backup on {} --schedule off", repository.display()),
        )
        .map(drop)
    }

    fn back_up_and_restore(&self) -> Result<()> {
        skep(self.manager(), "volume backup create pg")?;
        let saved = self.commits.get();
        self.commit()?;
        self.commits.set(saved);
        self.replace("a restore", |_| skep(self.manager(), "volume restore pg --yes"))
    }

    /// Replaces the task's container with one that has an anonymous volume, as in Swarm, and commits there. Runs
    /// `meanwhile` with the container's id before the agent sees it.
    fn run_as_in_swarm(&self, meanwhile: impl FnOnce(&str) -> Result<String>) -> Result<()> {
        let node = self.manager();
        let task = self.task()?;
        node.stop_agent(Signal::SIGKILL)?;
        let labels = node
            .engine(&["inspect", "--format={{json .Config.Labels}}", &task.id])?
            .ok()?;
        let labels: BTreeMap<String, String> = serde_json::from_str(&labels)?;
        node.engine(&["rm", "--force", &task.id])?.ok()?;
        let options = String::from_iter(
            labels
                .iter()
                .map(|(key, value)| format!(" --label {key}={value}")),
        );
        let name = &labels["com.docker.swarm.task.name"];
        let run = format!("run --detach --network none --name {name} --mount {MOUNT}{options} postgres");
        let id = node.engine(&words(&run))?.ok()?;
        self.commits.set(0);
        self.commit()?;
        meanwhile(id.trim())?;
        node.start_agent()?;
        swarm::wait_for_nodes(node, 1, BACKUP_TIMEOUT).map(drop)
    }
}

fn keeps_commits() -> Result<()> {
    let db = Database::new(Cluster::builder("nested").nodes(2).build()?)?;
    let manager = db.manager();
    db.create("db")?;
    db.commit()?;
    db.update("start-first")?;
    db.update("stop-first")?;
    db.replace("a crash", |old| {
        db.cluster.node(old.node).engine(&["kill", &old.id])?.ok()
    })?;
    db.deploy_again("db")?;
    db.deploy_again("renamed")?;
    db.replace("a move", |old| {
        skep(
            manager,
            &format!("volume move pg --to node{} --yes", 3 - old.node),
        )
    })?;
    db.start_backups()?;
    db.back_up_and_restore()?;
    // The server fails on the backup unless it finds its files there.
    let task = db.task()?;
    let node = db.cluster.node(task.node);
    node.engine(&[
        "exec",
        &task.id,
        "sh",
        "-c",
        "echo broken >>$PGDATA/postgresql.conf",
    ])?
    .ok()?;
    skep(manager, "volume backup create pg")?;
    let failure = manager.skep_output(&words("volume backup test pg"))?.refused()?;
    ensure!(failure.contains("postgresql.conf"), "{failure}");
    node.engine(&[
        "exec",
        &task.id,
        "sh",
        "-c",
        "sed -i '$d' $PGDATA/postgresql.conf",
    ])?
    .ok()?;

    skep(manager, "volume replication on --every 2s")?;
    wait::every(POLL_INTERVAL, "a recovery point", BACKUP_TIMEOUT, || {
        let all: Value = serde_json::from_str(&skep(manager, "volume replication status --format json")?)?;
        last_change(&all["replications"][0])
    })?;
    Ok(())
}

fn never_starts_empty(engine: Engine) -> Result<()> {
    let db = Database::new(Cluster::builder("empty").engine(engine).build()?)?;
    let node = db.manager();
    db.create("db")?;
    db.commit()?;

    println!("    a link in the volume");
    let id = db.task()?.id;
    let swap = "cd /var/lib/docker/volumes/pg/_data/data/.skep-slots; mv db.1 away; ln -s /etc db.1";
    sh(node, swap)?;
    let copied = node.engine(&["cp", &format!("{id}:/var/lib/postgresql/data/passwd"), "-"])?;
    ensure!(!copied.success(), "the container's mount leads to the host");
    sh(
        node,
        "cd /var/lib/docker/volumes/pg/_data/data/.skep-slots; rm db.1; mv away db.1",
    )?;
    node.engine(&["cp", &format!("{id}:/var/lib/postgresql/data/PG_VERSION"), "-"])?
        .ok()?;

    println!("    services that only look like a renamed one");
    let others = [
        ("sidecar", "--init postgres sleep 999"),
        ("beside", "--env PGDATA=/var/lib/postgresql/data/beside postgres"),
        (
            "shared",
            "--label skep.volume.shared=true --env ROLE=shared postgres",
        ),
    ];
    for (name, rest) in others {
        db.create_with(name, rest)?;
        new_tasks(&db.cluster, name, 1, &[])?;
    }
    swarm::remove(&db.cluster, &others.map(|(name, _)| name))?;
    sh(
        node,
        "cd /var/lib/docker/volumes/pg/_data/data/.skep-slots; rm -r beside.1 shared.1",
    )?;

    db.replace("a rename without --prune", |_| {
        db.create_with("renamed", "--env ROLE=other postgres")?;
        db.wait_for_error("renamed", "waiting for the service of db.1")?;
        db.service.set("renamed");
        swarm::remove(&db.cluster, &["db"])
    })?;
    db.replace("a global service", |_| {
        swarm::remove(&db.cluster, &["renamed"])?;
        db.create_with("renamed", "--mode global postgres")
    })?;

    // Like `postgres:18`, this image has its `VOLUME` at the mount's target.
    let changes = [
        "VOLUME /var/lib/postgresql",
        "USER nobody",
        "ENV PGDATA=/var/lib/postgresql/18/docker TZ=GMT",
        r#"CMD ["/start.sh"]"#,
    ];
    let script = format!("echo '{START}' >/start.sh; chmod 755 /start.sh");
    build_image(node, "postgres:18", "databases", &script, &changes)?;
    db.replace("an image with another VOLUME", |_| {
        node.docker_ok(&words(
            "service update -dq --no-resolve-image --image postgres:18 renamed",
        ))?;
        db.wait_for_error("renamed", "PostgreSQL would start empty")?;
        node.docker_ok(&words("service rollback -dq renamed"))
    })?;

    for change in [
        "--mount-add src=other,dst=/var/lib/postgresql/data",
        "--env-add PGDATA=/var/lib/postgresql/other",
    ] {
        db.replace(change, |_| {
            node.docker_ok(&words(&format!(
                "service update -dq --no-resolve-image {change} renamed"
            )))?;
            wait::until("the rejection", BACKUP_TIMEOUT / 2, || {
                let state =
                    node.docker_ok(&words("service inspect --format {{.UpdateStatus.State}} renamed"))?;
                Ok((state.trim() == "paused").then_some(()))
            })?;
            ensure!(running(&db.cluster, "renamed")?.is_empty());
            node.docker_ok(&words("service rollback -dq renamed"))
        })?;
    }

    swarm::remove(&db.cluster, &["renamed"])?;
    let unmounted = || sh(node, "! grep skep-slots /proc/self/mountinfo").map(Some);
    wait::until("the end of all mounts", BACKUP_TIMEOUT, unmounted).map(drop)
}

fn is_adopted() -> Result<()> {
    const VOLUME: &str = "/var/lib/docker/volumes/pg/_data";
    let db = Database::new(Cluster::builder("adopt").build()?)?;
    let node = db.manager();
    node.engine(&["volume", "create", "pg"])?.ok()?;
    sh(
        node,
        &format!("mkdir {VOLUME}/data; echo 9.6 >{VOLUME}/data/PG_VERSION"),
    )?;
    db.create("db")?;
    db.commit().context("older files")?;
    db.start_backups()?;
    let slots = format!("{VOLUME}/data/.skep-slots");
    let forget = || sh(node, &format!("rm -r {slots}/db.1"));

    db.run_as_in_swarm(|_| forget())?;
    let adopted = db.task()?;
    wait::until("the adoption", BACKUP_TIMEOUT, || {
        sh(node, &format!("ls {slots}/db.1")).map(Some)
    })?;
    db.commit()?;
    ensure!(db.task()?.id == adopted.id, "the adoption has replaced the task");
    db.back_up_and_restore().context("an adopted task")?;

    // After a downgrade, the running task has newer data than the volume.
    db.run_as_in_swarm(|_| Ok(String::new()))?;
    let retained = format!("test -s {slots}/db.1.replaced-*/PG_VERSION -a -d {slots}/db.1");
    wait::until("the adoption", BACKUP_TIMEOUT, || sh(node, &retained).map(Some))?;
    // The new agent must recognize the server in an adopted container.
    node.restart_agent()?;
    swarm::wait_for_nodes(node, 1, BACKUP_TIMEOUT)?;
    db.update("start-first")?;

    db.run_as_in_swarm(|id| node.engine(&["stop", id])?.ok().and_then(|_| forget()))?;
    db.commit()
        .context("a task that has stopped during the upgrade")?;

    // No rename leads to another mount. An earlier attempt to copy the data has crashed.
    let other_disk = format!("mkdir -p {slots}/db.1.partial/base; mount --bind {VOLUME} {VOLUME}");
    db.run_as_in_swarm(|_| forget().and_then(|_| sh(node, &other_disk)))?;
    db.commit()?;
    db.deploy_again("renamed")?;
    let listed = sh(
        node,
        &format!("cat {VOLUME}/data/PG_VERSION; ls {slots} | grep -v replaced"),
    )?;
    ensure!(words(&listed) == ["9.6", "db.1", "renamed.1"], "{listed}");
    let volumes = node.engine(&words("volume ls --quiet"))?.ok()?;
    ensure!(volumes.lines().all(|name| name.starts_with("pg")), "{volumes}");
    Ok(())
}

fn with_remapped_users() -> Result<()> {
    let cluster = Cluster::builder("remap").engine(Engine::System).build()?;
    cluster.node(1).remap_users(100_000, 200_000)?;
    let db = Database::new(cluster)?;
    db.create("db")?;
    db.commit()?;
    db.update("stop-first")?;
    db.run_as_in_swarm(|_| Ok(String::new()))?;
    db.update("start-first")
}

/// Each task adds its slot to a file in each `VOLUME`.
fn other_volumes() -> Result<()> {
    const KEPT: [&str; 2] = ["/app/uploads", "/app/deep/missing"];
    const FRESH: [&str; 6] = [
        "/app/node_modules",
        "/cache",
        "/app/own",
        "/read/data",
        "/host/data",
        "/nfs/data",
    ];
    let cluster = Cluster::builder("others").build()?;
    let node = cluster.node(1);
    let paths = [&KEPT[..], &FRESH].concat().join(" ");
    let command = format!(
        r#"CMD ["sh", "-ec", "for dir in {paths}; do echo $SLOT >>$dir/log; done; touch /ready; exec sleep 9999"]"#
    );
    for version in [1, 2] {
        let script = format!(
            "mkdir -p /app/uploads /app/node_modules /read/data; chown 7:8 /app /app/uploads; chmod 2750 /app/uploads
            echo {version} | tee /app/node_modules/version >/app/version"
        );
        build_image(
            node,
            &format!("app:{version}"),
            "busybox",
            &script,
            &[&format!("VOLUME {paths}"), &command],
        )?;
    }
    sh(node, "mkdir /run/host /run/nfs")?;
    node.engine(&words(
        "volume create --opt type=none --opt o=bind --opt device=/run/nfs nfs",
    ))?
    .ok()?;
    swarm::form(&cluster)?;
    let options = "-dq --no-resolve-image --init --env SLOT={{.Service.Name}}.{{.Task.Slot}} --update-order start-first \
        --mount src=app,dst=/app --mount dst=/app/own --mount src=read,dst=/read,ro --mount type=bind,src=/run/host,dst=/host \
        --mount src=nfs,dst=/nfs";
    let check = |tasks: &[TaskContainer], starts: usize, version: u32| -> Result<()> {
        for task in tasks {
            let run = |script: &str| node.engine(&["exec", &task.id, "sh", "-ec", script])?.ok();
            wait::until("the task's writes", BACKUP_TIMEOUT, || {
                run("test -e /ready").map(Some)
            })?;
            let seen = run(&format!(
                "for dir in {paths}; do echo $(cat $dir/log); done; cat /app/node_modules/version /app/version
                stat -c %u:%g /app; stat -c %u:%g:%a /app/uploads; ls -A /app/uploads"
            ))?;
            let slot = task.short_name();
            let kept = format!("{}\n", vec![slot; starts].join(" ")).repeat(KEPT.len());
            let fresh = format!("{slot}\n").repeat(FRESH.len());
            ensure!(
                seen.trim() == format!("{kept}{fresh}{version}\n1\n7:8\n7:8:2750\nlog"),
                "{slot}:\n{seen}"
            );
        }
        Ok(())
    };
    node.docker_ok(&words(&format!(
        "service create --name web --replicas 2 {options} app:1"
    )))?;
    let first = new_tasks(&cluster, "web", 2, &[])?;
    check(&first, 1, 1)?;
    node.docker_ok(&words(&format!(
        "service create --name worker --env ROLE=worker {options} app:2"
    )))?;
    check(&new_tasks(&cluster, "worker", 1, &[])?, 1, 2)?;
    node.docker_ok(&words("service update -dq --no-resolve-image --image app:2 web"))?;
    check(&new_tasks(&cluster, "web", 2, &first)?, 2, 2)?;

    swarm::remove(&cluster, &["web", "worker"])?;
    let left = node.engine(&words("volume ls --quiet"))?.ok()?
        + "\n"
        + &node.engine(&words("ps --all --quiet"))?.ok()?;
    ensure!(words(&left) == ["app", "nfs", "read"], "{left}");
    Ok(())
}
