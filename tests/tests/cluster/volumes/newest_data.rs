//! Follows two services that share a volume through the events in which a task could start on wrong data. One
//! manager and two workers. The model in `control/orchestrator/src/tests/volume_model.rs` tests many more
//! histories.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use skep_tests::health::{Repair, check_fault_among_others};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, swarm, wait};

use super::backups::{BACKUP_TIMEOUT, POLL_INTERVAL, refusal, skep, status, wait_for_text};

pub const TESTS: &[Test<()>] = &[slow("tasks_start_on_the_newest_data_or_wait", |()| run())];

struct Fixture {
    cluster: Cluster,
    /// A directory that all nodes share.
    shared: String,
}

fn docker(node: &Node, line: &str) -> Result<String> {
    node.docker_ok(&Vec::from_iter(line.split_whitespace()))
}

fn run() -> Result<()> {
    let cluster = Cluster::builder("identity").nodes(3).build()?;
    swarm::form_with_managers(&cluster, 1)?;
    let shared = PathBuf::from("/var/lib")
        .join(cluster.directory().strip_prefix("/run")?)
        .join("shared");
    fs::create_dir_all(&shared)?;
    fs::write(shared.join("password"), "password")?;
    let shared = shared.display().to_string();
    let fixture = Fixture { cluster, shared };
    let result = (|| {
        fixture.deploy("node.role==worker")?;
        skep(fixture.manager(), &fixture.target())?;
        fixture.write(fixture.wait_for_data("")?, "saved")?;
        skep(fixture.manager(), "volume backup create one")?;
        fixture
            .scaled_during_an_outage()
            .context("db is scaled while its node is down")?;
        fixture.host_joins_again().context("a host joins again")?;
        fixture.one_volume_vanishes().context("one volume vanishes")?;
        fixture
            .swarm_is_restored()
            .context("the swarm is restored after a move")?;
        fixture.node_is_lost().context("a node is lost")?;
        fixture.swarm_is_lost().context("the swarm is lost")
    })();
    result.with_context(|| {
        let tasks = docker(fixture.manager(), "service ps --no-trunc db dump");
        format!("{tasks:?}\n{:?}", status(fixture.manager()))
    })
}

impl Fixture {
    fn manager(&self) -> &Node {
        self.cluster.node(1)
    }

    fn other_worker(&self, worker: &Node) -> &Node {
        self.cluster.node(5 - worker.number())
    }

    fn target(&self) -> String {
        format!(
            "volume backup on {0}/repository --password-file {0}/password --schedule off",
            self.shared
        )
    }

    fn deploy(&self, constraint: &str) -> Result<()> {
        let create = "service create --quiet --detach --no-resolve-image --init --restart-delay 100ms";
        for service in ["db --mount src=one,dst=/one", "dump --env ROLE=dump"] {
            let options = format!("--constraint {constraint} --mount src=two,dst=/two --name {service}");
            docker(self.manager(), &format!("{create} {options} busybox sleep 10000"))?;
        }
        Ok(())
    }

    fn write(&self, node: &Node, text: &str) -> Result<()> {
        let script =
            format!("cd /var/lib/docker/volumes; echo {text} | tee one/_data/file two/_data/file; sync");
        node.exec(&["sh", "-ec", &script])?.ok().map(drop)
    }

    /// Waits until both services run on one node, and checks what their containers read. Returns that node.
    fn wait_for_data(&self, expected: &str) -> Result<&Node> {
        let ((node, text), _) = wait::every(POLL_INTERVAL, "both tasks", BACKUP_TIMEOUT, || {
            let [db, dump] = ["db", "dump"].map(|name| swarm::containers(&self.cluster, name));
            let db = db?;
            let dump = dump?;
            ensure!(
                db.len() == 1 && dump.len() == 1 && db[0].node == dump[0].node,
                "{db:?} {dump:?}"
            );
            ensure!(swarm::replicas(self.manager(), "db")? == "1/1");
            let node = self.cluster.node(db[0].node);
            let read = [
                "exec",
                &db[0].id,
                "sh",
                "-c",
                "cat /one/* /two/* 2>/dev/null | xargs",
            ];
            Ok(Some((node, node.engine(&read)?.ok()?)))
        })?;
        ensure!(
            text.trim() == format!("{expected} {expected}").trim(),
            "the task has {text:?}, not {expected:?}"
        );
        Ok(node)
    }

    fn stop_services(&self) -> Result<()> {
        swarm::remove(&self.cluster, &["db", "dump"])
    }

    /// The further replica runs at once on an empty volume. The scale-down removes it, and not the waiting slot.
    fn scaled_during_an_outage(&self) -> Result<()> {
        let manager = self.manager();
        let home = self.wait_for_data("saved")?;
        home.kill()?;
        let error = format!("volume two is on {}, which is down. Choices: start", home.name());
        wait_for_text(&error, || docker(manager, "service ps --no-trunc db"))?;
        let short = docker(manager, "service ps db")?;
        ensure!(
            short.contains(&format!("volume two is on {}", home.name())),
            "{short}"
        );
        let tasks = || {
            docker(
                manager,
                "service ps db --filter desired-state=running --format {{.Name}}:{{.CurrentState}}",
            )
        };
        docker(manager, "service scale --detach db=2")?;
        wait_for_text("db.2:Running", tasks)?;
        docker(manager, "service scale --detach db=1")?;
        wait::every(POLL_INTERVAL, "only the waiting slot", BACKUP_TIMEOUT, || {
            let tasks = tasks()?;
            ensure!(
                tasks.contains("db.1:Pending") && !tasks.contains("db.2"),
                "{tasks}"
            );
            Ok(Some(()))
        })?;
        let down = format!("node {} is down", home.name());
        check_fault_among_others(manager, &down, Repair::By(&|| home.start()))?;
        ensure!(self.wait_for_data("saved")?.number() == home.number());
        // The later steps expect one volume of each name.
        let other = self.other_worker(home).name();
        for volume in ["one", "two"] {
            wait::every(
                POLL_INTERVAL,
                "the removal of the empty volume",
                BACKUP_TIMEOUT,
                || skep(manager, &format!("volume rm {volume} --node {other}")).map(Some),
            )?;
        }
        Ok(())
    }

    /// The host's data is newer than the backup, and stays the valid data under the host's new node id.
    fn host_joins_again(&self) -> Result<()> {
        let home = self.wait_for_data("saved")?;
        self.write(home, "newer")?;
        let old = docker(home, "info --format {{.Swarm.NodeID}}")?;
        docker(home, "swarm leave")?;
        let token = docker(self.manager(), "swarm join-token -q worker")?;
        docker(
            home,
            &format!("swarm join --token {token} {}:2377", self.manager().address()),
        )?;
        self.wait_for_data("newer")?;
        docker(self.manager(), &format!("node rm {old}"))?;
        ensure!(self.wait_for_data("newer")?.number() == home.number());
        Ok(())
    }

    /// Restoring only one volume would mix two points in time, so a person chooses.
    fn one_volume_vanishes(&self) -> Result<()> {
        let home = self.wait_for_data("newer")?;
        self.stop_services()?;
        home.engine(&["volume", "rm", "one"])?.ok()?;
        self.deploy("node.role==worker")?;
        let advice = "use one of: backup (";
        wait_for_text(advice, || docker(self.manager(), "service ps --no-trunc db"))?;
        wait_for_text(advice, || status(self.manager()))?;
        refusal(
            self.manager(),
            "volume backup create one",
            "volume one is missing",
        )?;
        refusal(
            self.manager(),
            "volume choose one copy --yes",
            "one has no standby",
        )?;
        // `dump` may have started, because its volume is intact.
        docker(self.manager(), "service rm dump")?;
        swarm::wait_for_removal(&self.cluster, "dump", BACKUP_TIMEOUT)?;
        let choose = || skep(self.manager(), "volume choose one backup --yes").map(drop);
        check_fault_among_others(self.manager(), "volume one is missing", Repair::By(&choose))?;
        wait_for_text("1/1", || swarm::replicas(self.manager(), "db"))?;
        self.stop_db_and_deploy()?;
        let kept = "cat /var/lib/docker/volumes/two.replaced-*/_data/file";
        ensure!(
            self.wait_for_data("saved")?
                .exec(&["sh", "-c", kept])?
                .ok()?
                .trim()
                == "newer"
        );
        Ok(())
    }

    fn stop_db_and_deploy(&self) -> Result<()> {
        swarm::remove(&self.cluster, &["db"])?;
        self.deploy("node.role==worker")
    }

    /// The restored state has the volumes on their old node.
    fn swarm_is_restored(&self) -> Result<()> {
        let manager = self.manager();
        let file = format!("{}/swarm", self.shared);
        let key = format!("{}/key", self.shared);
        let target = self.other_worker(self.wait_for_data("saved")?);
        skep(manager, &format!("backup {file}"))?;
        fs::write(&key, skep(manager, "backup --show-key")?)?;
        skep(manager, &format!("volume move one --to {} --yes", target.name()))?;
        self.write(self.wait_for_data("saved")?, "moved")?;
        let moved = swarm::containers(&self.cluster, "db")?.pop().context("no task")?;
        docker(manager, "swarm leave --force")?;
        skep(
            manager,
            &format!(
                "restore {file} --key-file {key} --advertise-addr {}",
                manager.address()
            ),
        )?;
        wait::every(
            POLL_INTERVAL,
            "a task of the restored swarm",
            BACKUP_TIMEOUT,
            || {
                let tasks = swarm::containers(&self.cluster, "db")?;
                Ok(tasks.iter().any(|task| task.id != moved.id).then_some(()))
            },
        )?;
        ensure!(self.wait_for_data("moved")?.number() == target.number());
        Ok(())
    }

    fn node_is_lost(&self) -> Result<()> {
        let home = self.wait_for_data("moved")?;
        skep(self.manager(), "volume backup create one")?;
        home.kill()?;
        docker(self.manager(), &format!("node rm --force {}", home.name()))?;
        let node = self.wait_for_data("moved")?.name();
        let restored = format!("volume two on {node} was restored");
        let choose = || skep(self.manager(), &format!("volume choose one node:{node} --yes")).map(drop);
        check_fault_among_others(self.manager(), &restored, Repair::By(&choose))?;
        ensure!(!status(self.manager())?.contains("was restored"));
        Ok(())
    }

    /// The manager's host begins a new swarm. It has never had the volumes.
    fn swarm_is_lost(&self) -> Result<()> {
        let manager = self.manager();
        let lost = docker(manager, "info --format {{.Swarm.Cluster.ID}}")?;
        self.wait_for_data("moved")?.kill()?;
        docker(manager, "swarm leave --force")?;
        docker(
            manager,
            &format!("swarm init --advertise-addr {}", manager.address()),
        )?;
        refusal(manager, &self.target(), &format!("{lost}: 2 volumes"))?;
        skep(manager, &format!("{} --recover {lost}", self.target()))?;
        self.deploy("node.role==manager")?;
        self.wait_for_data("moved")?;

        // `skep volume rm` deletes on purpose.
        self.stop_services()?;
        skep(manager, "volume rm one")?;
        skep(manager, "volume rm two")?;
        self.deploy("node.role==manager")?;
        self.wait_for_data("").map(drop)
    }
}
