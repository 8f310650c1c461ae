//! Three managers with the service `db`, which has one volume for each database. Holds a move at a step, and
//! checks the data.
//!
//! All nodes share the directory `witness`, where the service notes each commit that a database has confirmed
//! (see `tests/src/images/databases.sh`). Each commit takes the next number from its own database. So a
//! number appears twice in that list if a commit was lost, if a task started without its data, or if two
//! tasks ran at once.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde::Deserialize;
use skep_tests::{Cluster, Node, images, swarm, wait};

pub const DATABASES: [&str; 4] = ["postgres", "sqlite", "redis", "counter"];
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// On a loaded machine, the last pass of a backup or a copy can take longer than the default allows.
const BACKUP_LABELS: [&str; 3] = [
    "--label=skep.volume.replication-pause=2m",
    "--label=skep.volume.backup-pause=2m",
    "--label=skep.volume.backup-pre-hook=cp /data/counter/lines /data/counter/dump",
];
/// The table of nft with the rule that holds a move.
const TABLE: &str = "inet hold-move";

/// Where a move is when a fault happens.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    /// The managers have just accepted the move.
    Accepted,
    /// A part of the first pass has arrived.
    Copying,
    /// The task has been signalled to stop, and still writes.
    Stopping,
    /// The task has ended, and the last pass has not arrived.
    Sending,
    /// The move has just been decided.
    Moved,
}

impl Step {
    pub const ALL: [Step; 5] = [
        Step::Accepted,
        Step::Copying,
        Step::Stopping,
        Step::Sending,
        Step::Moved,
    ];
}

/// A line of `skep volume job ls`.
#[derive(Debug, Deserialize)]
pub struct Move {
    pub phase: String,
    error: Option<String>,
    pub is_finished: bool,
    pub retained: Vec<serde_json::Value>,
    sent_bytes: u64,
}

impl Move {
    pub fn error(&self) -> &str {
        self.error.as_deref().unwrap_or_default()
    }

    pub fn is_decided(&self) -> bool {
        self.phase == "moved" || self.phase == "failed"
    }
}

pub struct Fixture {
    cluster: Cluster,
    witness: PathBuf,
}

impl Fixture {
    pub fn build() -> Result<Fixture> {
        let cluster = Cluster::builder("moves").nodes(3).build()?;
        println!("three nodes for moves, logs in {}", cluster.logs().display());
        images::import_databases(&cluster.nodes)?;
        swarm::form(&cluster)?;
        // Not among the logs, which other test runs remove.
        let witness = PathBuf::from("/var/lib")
            .join(cluster.directory().strip_prefix("/run")?)
            .join("witness");
        fs::create_dir_all(&witness)?;
        fs::set_permissions(&witness, fs::Permissions::from_mode(0o777))?;
        let mut create = "service create --detach --quiet --no-resolve-image --name db --stop-grace-period 5m --restart-delay 1s".to_string();
        for name in DATABASES {
            create += &format!(" --mount src={name},dst=/data/{name}");
        }
        create += &format!(
            " --mount type=bind,src={},dst=/witness databases databases run",
            witness.display()
        );
        let mut words: Vec<&str> = create.split(' ').collect();
        words.splice(2..2, BACKUP_LABELS);
        cluster.node(1).docker_ok(&words)?;
        let fixture = Fixture { cluster, witness };
        fixture.check_service(fixture.source_and_target()?.0)?;
        Ok(fixture)
    }

    /// Brings all nodes back after a failure, and ends a move that is still under way.
    pub fn reset(&self) -> Result<()> {
        for node in &self.cluster.nodes {
            if !node.is_alive() {
                node.revive()?;
            } else if node.agent().is_err() {
                node.start_agent()?;
            }
            self.release(node)?;
        }
        swarm::wait_for_nodes(self.cluster.node(1), 3, TIMEOUT)?;
        // This command fails if no move is under way.
        self.cluster
            .node(1)
            .skep_output(&["volume", "job", "cancel", "--all"])?;
        Ok(())
    }

    pub fn nodes(&self) -> &[Node] {
        &self.cluster.nodes
    }

    pub fn leader(&self) -> Result<&Node> {
        swarm::wait_for_nodes(self.cluster.node(1), 3, TIMEOUT)?;
        let rows = swarm::nodes(self.cluster.node(1))?;
        let [name, ..] = rows
            .iter()
            .find(|[.., role]| role == "Leader")
            .context("no leader")?;
        self.cluster
            .nodes
            .iter()
            .find(|node| node.name() == name)
            .context("an unknown leader")
    }

    /// The node with the task, and another node that is not the leader.
    pub fn source_and_target(&self) -> Result<(&Node, &Node)> {
        let source = self.cluster.node(self.task()?.node);
        let taken = [source.number(), self.leader()?.number()];
        let target = self
            .cluster
            .nodes
            .iter()
            .find(|node| !taken.contains(&node.number()));
        Ok((source, target.context("no third node")?))
    }

    /// Restarts the leader's agent until the leader is not the node with the task.
    pub fn separate_leader_from_data(&self) -> Result<()> {
        let source = self.cluster.node(self.task()?.node);
        for _ in 0..10 {
            if self.leader()?.number() != source.number() {
                return Ok(());
            }
            source.restart_agent()?;
        }
        bail!("{} stays the leader", source.name())
    }

    /// Starts a move, and returns when it has reached the step. Before `Moved`, the move cannot end until
    /// [`Fixture::release`].
    pub fn start_move(&self, target: &Node, step: Step) -> Result<()> {
        match step {
            Step::Accepted | Step::Copying => drop_packets(target, "quota over 4 mbytes")?,
            Step::Stopping | Step::Sending => fs::write(self.witness.join("hold"), "")?,
            Step::Moved => {}
        }
        target.skep(&[
            "volume",
            "move",
            "postgres",
            "--to",
            target.name(),
            "--yes",
            "--detach",
        ])?;
        let reach = |phase: &str, bytes: u64| {
            let now = self.wait_for(phase, |of| {
                of.phase == phase && of.sent_bytes >= bytes || of.is_decided()
            })?;
            ensure!(now.phase == phase, "the move did not stay at {phase}: {now:?}");
            Ok(())
        };
        match step {
            Step::Accepted => Ok(()),
            Step::Copying => reach("copying", 4 << 20),
            Step::Stopping => reach("stopping", 0),
            Step::Sending => {
                reach("stopping", 0)?;
                drop_packets(target, "")?;
                fs::remove_file(self.witness.join("hold"))?;
                reach("sending", 0)
            }
            Step::Moved => reach("moved", 0),
        }
    }

    pub fn release(&self, target: &Node) -> Result<()> {
        if self.witness.join("hold").exists() {
            fs::remove_file(self.witness.join("hold"))?;
        }
        if target.is_alive() {
            target
                .exec(&["nft", &format!("add table {TABLE}; delete table {TABLE}")])?
                .ok()?;
        }
        Ok(())
    }

    /// Waits until the newest move meets the condition.
    pub fn wait_for(&self, what: &str, condition: impl Fn(&Move) -> bool) -> Result<Move> {
        let found = wait::every(POLL_INTERVAL, what, TIMEOUT, || {
            let manager = self.cluster.live_nodes().next().context("all nodes are off")?;
            let mut all: serde_json::Value =
                serde_json::from_str(&manager.skep(&["volume", "job", "ls", "--format", "json"])?)?;
            let row = all["moves"]
                .as_array_mut()
                .and_then(Vec::pop)
                .context("there is no move")?;
            let newest = Move::deserialize(&row)?;
            ensure!(condition(&newest), "{row}");
            Ok(Some(newest))
        });
        Ok(found.map_err(|error| self.with_tasks(&error))?.0)
    }

    /// Checks that the service commits on this node, that each database passes its own check, and that no
    /// commit is lost.
    pub fn check_service(&self, primary: &Node) -> Result<()> {
        let commits = wait::every(POLL_INTERVAL, "new commits", TIMEOUT, || {
            let task = self.task()?;
            ensure!(task.node == primary.number(), "the task is on node{}", task.node);
            let before = self.last_confirmed("counter")?;
            wait::until("a commit", 10 * POLL_INTERVAL, || {
                Ok((self.last_confirmed("counter")? > before).then_some(()))
            })?;
            Ok(Some(task))
        });
        let (task, _) = commits.map_err(|error| self.with_tasks(&error))?;
        let confirmed = self.confirmed()?;
        // No command can begin during a freeze.
        let (report, _) = wait::every(POLL_INTERVAL, "a check between two freezes", TIMEOUT, || {
            let output = primary.engine(&["exec", &task.id, "databases", "check"])?;
            Ok((!output.to_string().contains("paused container")).then_some(output))
        })?;
        let report = report.ok()?;
        for (name, confirmed) in DATABASES.into_iter().zip(confirmed) {
            let count = report
                .lines()
                .find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
            ensure!(
                count >= Some(confirmed),
                "{name} has confirmed {confirmed} commits:\n{report}"
            );
        }
        Ok(())
    }

    /// A path that all nodes share.
    pub fn shared(&self, name: &str) -> String {
        self.witness.join(name).display().to_string()
    }

    /// The node with the task.
    pub fn task_node(&self) -> Result<&Node> {
        Ok(self.cluster.node(self.task()?.node))
    }

    /// The number of each database's last confirmed commit.
    pub fn confirmed(&self) -> Result<Vec<u64>> {
        DATABASES.iter().map(|name| self.last_confirmed(name)).collect()
    }

    /// Waits until the databases go on from older data, and checks that this data has the commits up to
    /// `kept`. Then forgets the commits that the restore has taken back. Returns the number of each
    /// database's first commit on the older data.
    pub fn check_rolled_back_to(&self, kept: &[u64], primary: &Node) -> Result<Vec<u64>> {
        let firsts = self.wait_for_older_data(kept)?;
        self.check_service(primary).map(|()| firsts)
    }

    /// The first part of [`Fixture::check_rolled_back_to`]. Fails if two tasks have committed by turns.
    pub fn wait_for_older_data(&self, kept: &[u64]) -> Result<Vec<u64>> {
        let mut firsts = Vec::new();
        for (name, kept) in DATABASES.into_iter().zip(kept) {
            let path = self.witness.join(name);
            let found = wait::every(POLL_INTERVAL, "a commit on older data", TIMEOUT, || {
                let text = fs::read_to_string(&path)?;
                let complete = text
                    .split_inclusive('\n')
                    .filter_map(|line| line.strip_suffix('\n'));
                let numbers = complete.map(str::parse).collect::<Result<Vec<u64>, _>>()?;
                let Some(back) = numbers.windows(2).position(|pair| pair[1] <= pair[0]) else {
                    return Ok(None);
                };
                Ok(Some(numbers[back + 1..].to_vec()))
            });
            let (since, _) = found.map_err(|error| self.with_tasks(&error))?;
            let first = since[0];
            ensure!(since.is_sorted(), "two tasks have committed to {name}: {since:?}");
            firsts.push(first);
            ensure!(
                first > *kept,
                "{name} had {kept} commits that must stay, and goes on with commit {first}"
            );
            fs::write(path, "")?;
        }
        Ok(firsts)
    }

    /// Empties the lists of confirmed commits.
    pub fn forget_commits(&self) -> Result<()> {
        DATABASES
            .iter()
            .try_for_each(|name| Ok(fs::write(self.witness.join(name), "")?))
    }

    /// Checks that no other node has data that a task could start on, and that no work directory is left.
    /// Removes what was retained.
    pub fn check_leftovers(&self, primary: &Node) -> Result<()> {
        for node in &self.cluster.nodes {
            let find = "cd /var/lib/docker/volumes; find . -mindepth 2 -maxdepth 3";
            let paths = node.exec(&["sh", "-ec", find])?.ok()?;
            let is_stale = |path: &str| {
                DATABASES
                    .iter()
                    .any(|name| path.starts_with(&format!("./{name}/_data/")))
            };
            let wrong = paths
                .lines()
                .find(|path| path.contains(".skep-") || node.number() != primary.number() && is_stale(path));
            ensure!(wrong.is_none(), "{} still has {wrong:?}", node.name());
            let kept = node
                .engine(&[
                    "volume",
                    "ls",
                    "--quiet",
                    "--filter",
                    "label=skep.volume.retained",
                ])?
                .ok()?;
            if !kept.is_empty() {
                let remove: Vec<&str> = ["volume", "rm"].into_iter().chain(kept.lines()).collect();
                node.engine(&remove)?.ok()?;
            }
        }
        Ok(())
    }

    /// The number of the database's last confirmed commit. Fails if the numbers do not rise.
    fn last_confirmed(&self, database: &str) -> Result<u64> {
        let path = self.witness.join(database);
        let text = if path.exists() {
            fs::read_to_string(path)?
        } else {
            String::new()
        };
        let mut last = 0;
        for line in text
            .split_inclusive('\n')
            .filter_map(|line| line.strip_suffix('\n'))
        {
            let number = line
                .parse()
                .with_context(|| format!("{database} returned {line:?}"))?;
            ensure!(
                number > last,
                "{database} confirmed commit {number} after commit {last}"
            );
            last = number;
        }
        Ok(last)
    }

    /// Waits until exactly one container of the service runs.
    pub fn task(&self) -> Result<swarm::TaskContainer> {
        let found = wait::every(POLL_INTERVAL, "one running task", TIMEOUT, || {
            let mut all = swarm::containers(&self.cluster, "db")?;
            ensure!(all.len() == 1, "{all:?}");
            Ok(all.pop())
        });
        Ok(found.map_err(|error| self.with_tasks(&error))?.0)
    }

    fn with_tasks(&self, error: &anyhow::Error) -> anyhow::Error {
        let show = |arguments: &[&str]| match self
            .cluster
            .live_nodes()
            .next()
            .map(|node| node.docker(arguments))
        {
            Some(Ok(output)) => output.to_string(),
            other => format!("{other:?}"),
        };
        let tasks = show(&["service", "ps", "--no-trunc", "db"]);
        let logs = show(&["service", "logs", "--tail", "8", "db"]);
        anyhow!("{error:#}\n{tasks}\n{logs}")
    }
}

/// Makes the target drop those packets of a move that also match `condition`.
fn drop_packets(target: &Node, condition: &str) -> Result<()> {
    let rules = format!(
        "add table {TABLE}; add chain {TABLE} input {{ type filter hook input priority -50; }}; \
         add rule {TABLE} input tcp dport 7947 {condition} drop"
    );
    target.exec(&["nft", &rules])?.ok().map(drop)
}
