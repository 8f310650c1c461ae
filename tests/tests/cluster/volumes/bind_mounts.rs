//! Runs Redis on a bind mount whose directory both nodes have, and takes its node away.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::health::{wait_for_fault, wait_until_healthy};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, images, swarm, wait};

use super::backups::{status, wait_for_text};

pub const TESTS: &[Test<()>] = &[slow("a_database_in_a_bind_mount_stays_on_its_node", |()| run())];

/// Each node has its own `/var/lib/skep`. The label `skep.volume.bind-mounts` refuses these paths.
const LOCAL: &str = "/var/lib/skep/redis";
/// A ramfs stands in for NFS: neither is a known local type.
const SHARED: &str = "/var/lib/skep/shared";
const UPLOADS: &str = "/var/lib/skep/uploads";
/// The directory of the external volume `bound`.
const BOUND: &str = "/var/lib/skep/bound";
const DISK: &str = "/var/lib/skep/disk";
const REDIS: &str = "databases redis-server --dir /db --appendonly yes --appendfsync always";
const TIMEOUT: Duration = Duration::from_secs(60);

struct Fixture {
    cluster: Cluster,
}

fn run() -> Result<()> {
    let builder = Cluster::builder("binds").nodes(2);
    let cluster = builder.agent_options(&["--newest-level", "1"]).build()?;
    images::import_databases(&cluster.nodes)?;
    swarm::form_with_managers(&cluster, 1)?;
    let fixture = Fixture { cluster };
    let result = (|| {
        fixture.start().context("the start at level 1")?;
        fixture.upgrade().context("the upgrade")?;
        fixture.drain().context("a drain")?;
        fixture.recreate().context("a removal and a new service")?;
        fixture.external().context("an external volume")?;
        fixture.unmounted().context("a disk that is not mounted")?;
        fixture.missed().context("a mount above the image's volume")?;
        fixture.choose().context("the loss of the node")
    })();
    result.with_context(|| {
        let tasks = fixture.docker("service ps --no-trunc db shared app");
        format!("{tasks:?}\n{:?}", status(fixture.manager()))
    })
}

impl Fixture {
    fn manager(&self) -> &Node {
        self.cluster.node(1)
    }

    fn docker(&self, line: &str) -> Result<String> {
        self.manager().docker_ok(&Vec::from_iter(line.split(' ')))
    }

    fn create(&self, name: &str, source: &str, program: &str) -> Result<String> {
        self.create_with(name, &format!("type=bind,src={source},dst=/db"), program)
    }

    fn create_with(&self, name: &str, mount: &str, program: &str) -> Result<String> {
        self.docker(&format!(
            "service create --detach --quiet --no-resolve-image --name {name} --stop-grace-period 1s \
             --mount {mount} {program}"
        ))
    }

    fn wait_until_running(&self, service: &str, node: &str) -> Result<()> {
        let format = "{{.Node}}:{{.CurrentState}}";
        let tasks = format!("service ps --filter desired-state=running --format {format} {service}");
        wait_for_text(&format!("{node}:Running"), || self.docker(&tasks))
    }

    /// Checks that the task of `db` and the status both say why the task waits.
    fn wait_for_pin(&self, problem: &str) -> Result<()> {
        let text = format!("directory {LOCAL} is on node2, which {problem}");
        wait_for_text(&text, || self.docker("service ps --no-trunc db"))?;
        wait_for_fault(self.manager(), &text).map(drop)
    }

    /// Increments a counter in `db`, and checks its new value.
    fn count(&self, node: &Node, expected: &str) -> Result<()> {
        self.wait_until_running("db", node.name())?;
        let list = [
            "ps",
            "--quiet",
            "--filter",
            "label=com.docker.swarm.service.name=db",
        ];
        let (count, _) = wait::until("a response of Redis", TIMEOUT, || {
            let id = node.engine(&list)?.ok()?;
            let increment = ["exec", id.trim(), "redis-cli", "-e", "incr", "count"];
            node.engine(&increment)?.ok().map(Some)
        })?;
        ensure!(count.trim() == expected, "the counter is {count}, not {expected}");
        Ok(())
    }

    fn start(&self) -> Result<()> {
        let script =
            format!("mkdir -m 777 {LOCAL} {SHARED} {UPLOADS}; mount -t ramfs -o mode=777 ramfs {SHARED}");
        for node in &self.cluster.nodes {
            node.exec(&["sh", "-ec", &script])?.ok()?;
        }
        self.docker("node update --availability pause node1")?;
        self.create("db", LOCAL, REDIS)?;
        self.create("shared", SHARED, REDIS)?;
        self.create("app", UPLOADS, "busybox sleep 9999")?;
        for service in ["shared", "app"] {
            self.wait_until_running(service, "node2")?;
        }
        self.count(self.cluster.node(2), "1")?;
        self.docker("node update --availability active node1").map(drop)
    }

    /// The task keeps running, and gets its pin.
    fn upgrade(&self) -> Result<()> {
        let task = self.docker("service ps --quiet db")?;
        for node in &self.cluster.nodes {
            node.set_agent_options(&[])?;
            node.restart_agent()?;
        }
        wait::until("the newest feature level", TIMEOUT, || {
            self.manager().skep(&["upgrade", "finish"]).map(Some)
        })?;
        let candidates = || self.manager().skep(&["volume", "choose", LOCAL]);
        wait_for_text("node:node2 (the recorded data)", candidates)?;
        ensure!(
            self.docker("service ps --quiet db")? == task,
            "the task was replaced"
        );
        Ok(())
    }

    fn drain(&self) -> Result<()> {
        self.docker("node update --availability drain node2")?;
        for service in ["shared", "app"] {
            self.wait_until_running(service, "node1")?;
        }
        self.wait_for_pin("is drained")?;
        self.docker("node update --availability active node2")?;
        self.count(self.cluster.node(2), "2")?;
        wait_until_healthy(self.manager())
    }

    fn recreate(&self) -> Result<()> {
        self.docker("service rm db")?;
        self.docker("node update --availability pause node2")?;
        self.create("db", LOCAL, REDIS)?;
        self.wait_for_pin("is paused")?;
        self.docker("node update --availability active node2")?;
        self.count(self.cluster.node(2), "3")
    }

    fn external(&self) -> Result<()> {
        for node in &self.cluster.nodes {
            node.exec(&["mkdir", "-m", "777", BOUND])?.ok()?;
            let create = format!("volume create -o type=none -o o=bind -o device={BOUND} bound");
            node.engine(&Vec::from_iter(create.split(' ')))?.ok()?;
        }
        self.docker("node update --availability pause node2")?;
        self.create_with("external", "src=bound,dst=/db", REDIS)?;
        let candidates = || self.manager().skep(&["volume", "choose", "bound"]);
        self.wait_until_running("external", "node1")?;
        self.docker("node update --availability active node2")?;
        wait_for_text("node:node2 (whatever it has at that path", candidates)?;
        self.docker("node update --availability drain node1")?;
        wait_for_fault(self.manager(), "volume bound is on node1, which is drained")?;
        self.docker("node update --availability active node1")?;
        self.wait_until_running("external", "node1")?;
        self.docker("service rm external").map(drop)
    }

    fn unmounted(&self) -> Result<()> {
        let script = format!(
            "mkdir -m 777 {DISK}; echo 'tmpfs {DISK} tmpfs nofail,mode=777 0 0' >/run/fstab; \
             mount --bind /run/fstab /etc/fstab"
        );
        self.manager().exec(&["sh", "-ec", &script])?.ok()?;
        self.create(
            "late",
            DISK,
            &format!("--constraint node.hostname==node1 {REDIS}"),
        )?;
        let text = format!("waiting for the disk that /etc/fstab lists at {DISK}");
        wait_for_text(&text, || self.docker("service ps --no-trunc late"))?;
        self.manager().exec(&["mount", DISK])?.ok()?;
        self.wait_until_running("late", "node1")?;
        self.docker("service rm late").map(drop)
    }

    fn missed(&self) -> Result<()> {
        let node = self.manager();
        node.engine(&["create", "--name", "source", "databases", "true"])?
            .ok()?;
        let commit = ["commit", "--change", "VOLUME /db/data", "source", "with-volume"];
        node.engine(&commit)?.ok()?;
        let program = "--constraint node.hostname==node1 --user 0 with-volume redis-server --dir /db/data";
        self.create("missed", UPLOADS, program)?;
        wait_for_fault(node, "stores nothing in its mount on /db")?;
        self.docker("service rm missed")?;
        wait_until_healthy(node)
    }

    fn choose(&self) -> Result<()> {
        self.cluster.node(2).kill()?;
        self.wait_for_pin("is down")?;
        let choose = ["volume", "choose", LOCAL, "node:node1", "--yes"];
        self.manager().skep(&choose)?;
        self.count(self.manager(), "1")
    }
}
