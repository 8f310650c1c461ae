//! Follows a database with a backup and a standby through a power cut, a return from an old snapshot, a
//! restore of the swarm, and a deliberate removal. The manager is the standby of the one worker.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::health::{Repair, check_fault_among_others};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, swarm, wait};

use super::backups::{BACKUP_TIMEOUT, POLL_INTERVAL, refusal, skep, status, wait_for_text};

pub const TESTS: &[Test<()>] = &[
    slow("older_data_waits_and_removed_data_stays_removed", |()| {
        run("older", Fixture::data_is_replaced)
    }),
    slow("a_restored_swarm_learns_of_a_rollback_from_the_standby", |()| {
        run("rolled", Fixture::swarm_is_restored_after_rollback)
    }),
];

const VOLUME: &str = "/var/lib/docker/volumes/db";

struct Fixture {
    cluster: Cluster,
    /// A directory that both nodes share.
    shared: String,
}

fn docker(node: &Node, line: &str) -> Result<String> {
    node.docker_ok(&Vec::from_iter(line.split_whitespace()))
}

fn sh(node: &Node, script: &str) -> Result<String> {
    node.exec(&["sh", "-ec", script])?.ok()
}

fn run(name: &str, scenario: fn(&Fixture) -> Result<()>) -> Result<()> {
    let cluster = Cluster::builder(name).nodes(2).build()?;
    swarm::form_with_managers(&cluster, 1)?;
    let shared = PathBuf::from("/var/lib")
        .join(cluster.directory().strip_prefix("/run")?)
        .join("shared");
    fs::create_dir_all(&shared)?;
    fs::write(shared.join("password"), "password")?;
    let shared = shared.display().to_string();
    let fixture = Fixture { cluster, shared };
    let manager = fixture.manager();
    let result = (|| {
        let shared = &fixture.shared;
        skep(
            manager,
            &format!("volume backup on {shared}/repository --password-file {shared}/password --schedule off"),
        )?;
        skep(manager, "volume replication on --every 3s")?;
        fixture.deploy()?;
        fixture.wait_for_data("")?;
        fixture.write("saved")?;
        skep(manager, "volume backup create db")?;
        scenario(&fixture)
    })();
    result.with_context(|| {
        let tasks = docker(manager, "service ps --no-trunc db");
        format!(
            "{tasks:?}\n{:?}\n{:?}",
            status(manager),
            skep(manager, "volume replication status")
        )
    })
}

impl Fixture {
    fn manager(&self) -> &Node {
        self.cluster.node(1)
    }

    fn worker(&self) -> &Node {
        self.cluster.node(2)
    }

    fn deploy(&self) -> Result<()> {
        let create = "service create --quiet --detach --no-resolve-image --init --restart-delay 100ms --name db \
            --constraint node.role==worker --mount src=db,dst=/db busybox sleep 10000";
        docker(self.manager(), create).map(drop)
    }

    /// Changes the data, and waits until a standby has the change.
    fn write(&self, text: &str) -> Result<()> {
        sh(self.worker(), &format!("echo {text} > {VOLUME}/_data/file; sync"))?;
        wait_for_text(text, || self.standbys())
    }

    /// The data of all standbys. Unpacks a copy of each, because a standby is locked while its source is
    /// connected. May fail during a round.
    fn standbys(&self) -> Result<String> {
        let manager = self.manager();
        let scratch = "/var/lib/docker/scratch";
        let mut all = String::new();
        for dir in sh(manager, "ls -d /var/lib/docker/skep-standby/*/*")?.lines() {
            sh(
                manager,
                &format!("rm -rf {scratch}; mkdir {scratch}; cp -a {dir} {scratch}/standby"),
            )?;
            skep(
                manager,
                &format!("volume replication unpack {scratch}/standby {scratch}/data"),
            )?;
            all += &sh(
                manager,
                &format!("find {scratch}/data -name file -exec cat {{}} +"),
            )?;
        }
        Ok(all)
    }

    fn wait_for_data(&self, expected: &str) -> Result<()> {
        let (text, _) = wait::every(POLL_INTERVAL, "the task", BACKUP_TIMEOUT, || {
            let tasks = swarm::containers(&self.cluster, "db")?;
            ensure!(
                tasks.len() == 1 && swarm::replicas(self.manager(), "db")? == "1/1",
                "{tasks:?}"
            );
            let read = ["exec", &tasks[0].id, "sh", "-c", "cat /db/* 2>/dev/null | xargs"];
            Ok(Some(self.worker().engine(&read)?.ok()?))
        })?;
        ensure!(text.trim() == expected, "the task has {text:?}, not {expected:?}");
        Ok(())
    }

    fn data_is_replaced(&self) -> Result<()> {
        self.host_returns_from_snapshot()
            .context("a host returns from a snapshot")?;
        self.swarm_is_restored()
            .context("the swarm is restored after the volume")?;
        self.volume_is_removed().context("the volume is removed")
    }

    /// The swarm's backup is older than the host's snapshot, so only the standby knows of newer data.
    fn swarm_is_restored_after_rollback(&self) -> Result<()> {
        self.save_swarm()?;
        self.roll_back()?;
        self.restore_swarm()?;
        self.choose_standby()
    }

    fn host_returns_from_snapshot(&self) -> Result<()> {
        self.roll_back()?;
        self.choose_standby()
    }

    fn save_swarm(&self) -> Result<()> {
        let (manager, shared) = (self.manager(), &self.shared);
        skep(manager, &format!("backup {shared}/swarm"))?;
        fs::write(format!("{shared}/key"), skep(manager, "backup --show-key")?)?;
        Ok(())
    }

    fn restore_swarm(&self) -> Result<()> {
        let (manager, shared) = (self.manager(), &self.shared);
        docker(manager, "swarm leave --force")?;
        let address = manager.address();
        let restore = format!("restore {shared}/swarm --key-file {shared}/key --advertise-addr {address}");
        skep(manager, &restore).map(drop)
    }

    fn older_data_problem(&self) -> String {
        format!("volume db on {} has older data", self.worker().name())
    }

    /// The worker returns from a snapshot, and the standby has newer data.
    fn roll_back(&self) -> Result<()> {
        let worker = self.worker();
        let snapshot = "/var/lib/docker/snapshot";
        sh(
            worker,
            &format!("mkdir {snapshot}; cp -a {VOLUME} /var/lib/skep {snapshot}"),
        )?;
        self.write("newer")?;

        worker.kill()?;
        worker.revive()?;
        self.wait_for_data("newer").context("after a power cut")?;
        self.write("newest")?;

        worker.stop_agent(nix::sys::signal::Signal::SIGKILL)?;
        let roll_back = format!(
            "cp -a {snapshot}/db/_data {snapshot}/db/skep-volume.json {VOLUME}
             rm -rf /var/lib/skep/*; cp -a {snapshot}/skep/. /var/lib/skep; sync"
        );
        sh(worker, &roll_back)?;
        worker.kill()?;
        worker.revive()?;
        wait_for_text(&self.older_data_problem(), || status(self.manager()))?;
        Ok(())
    }

    /// Checks that nothing uses the older data, and replaces it.
    fn choose_standby(&self) -> Result<()> {
        let (manager, problem) = (self.manager(), self.older_data_problem());
        wait_for_text(&problem, || status(manager))?;
        wait_for_text(&problem, || {
            skep(manager, "volume replication status --format json")
        })?;
        refusal(manager, "volume backup create db", &problem)?;
        ensure!(swarm::containers(&self.cluster, "db")?.is_empty());
        wait_for_text("newest", || self.standbys())?;
        let choose = || skep(manager, "volume choose db copy --yes").map(drop);
        check_fault_among_others(manager, &problem, Repair::By(&choose))?;
        self.wait_for_data("newest")
    }

    /// The swarm's backup knows neither the restore of the volume nor the later writes.
    fn swarm_is_restored(&self) -> Result<()> {
        let manager = self.manager();
        skep(manager, "volume backup create db")?;
        self.save_swarm()?;
        skep(manager, "volume restore db --yes")?;
        self.wait_for_data("newest")?;
        self.write("restored")?;
        let forgotten = swarm::containers(&self.cluster, "db")?.pop().context("no task")?;
        self.restore_swarm()?;
        wait::every(
            POLL_INTERVAL,
            "a task of the restored swarm",
            BACKUP_TIMEOUT,
            || {
                let tasks = swarm::containers(&self.cluster, "db")?;
                Ok(tasks.iter().any(|task| task.id != forgotten.id).then_some(()))
            },
        )?;
        self.wait_for_data("restored")
    }

    fn volume_is_removed(&self) -> Result<()> {
        let manager = self.manager();
        self.write("removed")?;
        skep(manager, "volume backup create db")?;
        let backups: Value = serde_json::from_str(&skep(manager, "volume backup ls db --format json")?)?;
        let newest = backups.as_array().and_then(|all| all.last()?["id"].as_str());
        let newest = newest.with_context(|| format!("no backup in {backups}"))?;
        swarm::remove(&self.cluster, &["db"])?;
        wait_for_text("db", || docker(self.worker(), "volume rm db"))?;
        self.deploy()?;
        self.wait_for_data("")?;
        self.write("afresh")?;
        wait_for_text("removed", || self.standbys())?;
        skep(manager, &format!("volume restore db --backup {newest} --yes"))?;
        self.wait_for_data("removed")
    }
}
