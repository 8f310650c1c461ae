//! Starts Docker without the disk of a database's volume, and removes the database's node. The database must
//! never start empty in silence, and must not wait for a volume that was empty before.

use anyhow::{Context, Result, ensure};
use skep_tests::health::{Repair, check_fault_among_others, wait_for_fault, wait_until_healthy};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, swarm};

use super::backups::{skep, status, wait_for_text};

pub const TESTS: &[Test<()>] = &[slow("a_database_never_starts_empty_in_silence", |()| run())];

pub(super) const ABSENT: &str = "volume db is missing on node2, perhaps because its disk is not mounted";

pub(super) struct Fixture {
    cluster: Cluster,
}

/// Runs the test while the service `db` runs on `node2`, and `node1` is paused.
pub(super) fn with_database(label: &str, test: impl FnOnce(&Fixture) -> Result<()>) -> Result<()> {
    let cluster = Cluster::builder(label).nodes(2).build()?;
    swarm::form_with_managers(&cluster, 1)?;
    let fixture = Fixture { cluster };
    let result = (|| {
        fixture.docker("node update --availability pause node1")?;
        fixture.docker(
            "service create --quiet --detach --no-resolve-image --init --restart-delay 100ms --name db \
             --mount src=db,dst=/db busybox sleep 10000",
        )?;
        fixture.wait_for_data(2, "")?;
        test(&fixture)?;
        wait_until_healthy(fixture.manager())
    })();
    result.with_context(|| {
        format!(
            "{:?}\n{:?}",
            fixture.docker("service ps --no-trunc db"),
            status(fixture.manager())
        )
    })
}

fn run() -> Result<()> {
    with_database("unmounted", |fixture| {
        fixture
            .empty_volume_is_copied()
            .context("an empty volume is copied")?;
        fixture
            .empty_disk_is_hidden()
            .context("an empty disk is not mounted")?;
        fixture.shell("echo saved >db/_data/file")?;
        fixture.docker("node update --availability active node1")?;
        fixture
            .volume_is_hidden()
            .context("Docker starts without the volume")?;
        fixture.data_is_hidden().context("nothing is mounted at _data")?;
        fixture.node_is_removed().context("the node is removed")?;
        fixture.host_is_replaced().context("the host is replaced")?;
        fixture
            .volume_is_removed()
            .context("the volume vanishes while Docker runs")?;
        Ok(())
    })
}

impl Fixture {
    pub(super) fn manager(&self) -> &Node {
        self.cluster.node(1)
    }

    pub(super) fn worker(&self) -> &Node {
        self.cluster.node(2)
    }

    pub(super) fn docker(&self, line: &str) -> Result<String> {
        self.manager().docker_ok(&Vec::from_iter(line.split_whitespace()))
    }

    /// Runs a script in the worker's directory of volumes.
    pub(super) fn shell(&self, script: &str) -> Result<()> {
        let script = format!("cd /var/lib/docker/volumes; {script}");
        self.worker().exec(&["sh", "-ec", &script])?.ok().map(drop)
    }

    pub(super) fn wait_for_data(&self, node: usize, expected: &str) -> Result<()> {
        wait_for_text(&format!("<{expected}>"), || {
            let tasks = swarm::containers(&self.cluster, "db")?;
            ensure!(tasks.len() == 1 && tasks[0].node == node, "{tasks:?}");
            ensure!(swarm::replicas(self.manager(), "db")? == "1/1");
            let read = ["exec", &tasks[0].id, "sh", "-c", "echo \"<$(cat /db/file)>\""];
            self.cluster.node(node).engine(&read)?.ok()
        })
    }

    /// Runs the script while the node is drained and Docker is stopped.
    pub(super) fn restart_after(&self, script: &str) -> Result<()> {
        self.docker("node update --availability drain node2")?;
        wait_for_text("[]", || {
            Ok(format!("{:?}", swarm::containers(&self.cluster, "db")?))
        })?;
        self.worker().without_dockerd(|| self.shell(script))?;
        self.docker("node update --availability active node2").map(drop)
    }

    fn empty_volume_is_copied(&self) -> Result<()> {
        self.restart_after("mv db ../original; cp -a ../original db")?;
        self.wait_for_data(2, "")
    }

    fn empty_disk_is_hidden(&self) -> Result<()> {
        self.restart_after("mkdir ../disk; mount --bind ../disk db/_data")?;
        self.wait_for_data(2, "")?;
        self.restart_after("umount db/_data")?;
        let choose = || skep(self.manager(), "volume choose db node:node2 --yes").map(drop);
        check_fault_among_others(self.manager(), ABSENT, Repair::By(&choose))?;
        self.wait_for_data(2, "")
    }

    /// Checks that the task waits after `hide`, until `mount` has run.
    fn hide_and_mount(&self, hide: &str, mount: &str) -> Result<()> {
        self.restart_after(hide)?;
        wait_for_fault(self.manager(), ABSENT)?;
        let choices =
            "one of: node:node2 (starts with what is in db now, which may be older files or none); empty";
        wait_for_text(choices, || self.docker("service ps --no-trunc db"))?;
        ensure!(swarm::containers(&self.cluster, "db")?.is_empty());
        self.worker().without_dockerd(|| self.shell(mount))?;
        self.wait_for_data(2, "saved")
    }

    fn volume_is_hidden(&self) -> Result<()> {
        self.hide_and_mount("mv db ../hidden", "rm -rf db; mv ../hidden db")
    }

    fn data_is_hidden(&self) -> Result<()> {
        self.hide_and_mount(
            "mv db/_data ../hidden; mkdir db/_data",
            "mount --bind ../hidden db/_data",
        )?;
        // The later steps remove the volume.
        self.worker()
            .without_dockerd(|| self.shell("umount db/_data; rmdir db/_data; mv ../hidden db/_data"))?;
        self.wait_for_data(2, "saved")
    }

    fn node_is_removed(&self) -> Result<()> {
        self.worker().docker_ok(&["swarm", "leave"])?;
        wait_for_text("node2", || self.docker("node rm node2"))?;
        self.wait_for_data(1, "")?;
        let fresh = "volume db on node1 started without the earlier data from node2";
        wait_for_fault(self.manager(), fresh)?;
        self.join()?;
        wait_for_text("skep volume choose db node:node2", || status(self.manager()))?;
        let choose = || skep(self.manager(), "volume choose db node:node2 --yes").map(drop);
        check_fault_among_others(self.manager(), fresh, Repair::By(&choose))?;
        self.wait_for_data(2, "saved")
    }

    fn join(&self) -> Result<()> {
        let token = self.docker("swarm join-token -q worker")?;
        let address = format!("{}:2377", self.manager().address());
        self.worker()
            .docker_ok(&["swarm", "join", "--token", token.trim(), &address])
            .map(drop)
    }

    /// A new node with the old name has the files, but no marker.
    fn host_is_replaced(&self) -> Result<()> {
        let old = self.docker("node inspect --format {{.ID}} node2")?;
        self.worker().docker_ok(&["swarm", "leave"])?;
        self.shell("rm db/skep-volume.json")?;
        self.join()?;
        wait_for_text("another node named node2 has a volume db", || {
            status(self.manager())
        })?;
        self.docker(&format!("node rm {old}"))?;
        self.wait_for_data(2, "saved")?;
        wait_until_healthy(self.manager())
    }

    fn volume_is_removed(&self) -> Result<()> {
        self.docker("service update --quiet --detach --replicas 0 --constraint-add node.role==worker db")?;
        wait_for_text("db", || self.worker().engine(&["volume", "rm", "db"])?.ok())?;
        self.docker("service scale --detach db=1")?;
        self.wait_for_data(2, "")
    }
}
