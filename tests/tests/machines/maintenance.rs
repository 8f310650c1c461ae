//! Does routine maintenance on a swarm of Docker's and on one of Skep's. Each has two managers and a worker. The
//! worker runs a database that counts its commits, and a web server that logs each request.
//!
//! Skep must have the ideal outcome in every row. Its worker has Engine 20.10, and then the newest.
//! Swarm's outcomes depend on timing, so they are only printed.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{Test, slow};
use skep_tests::{Machine, Machines, swarm, until};

use super::abilities::{RUN, RUN_MORTAL, expect_abilities, expect_handled_exits, upgrade_engine};
use super::docker_stop::{COPY_DATA_ROOT, START, UPGRADE, wait_for};
use super::{DEFAULT_TIMEOUT, boot, install};

pub const TESTS: &[Test<()>] = &[
    slow("routine_maintenance_with_swarm", |()| run(Side::build(false)?)),
    slow("routine_maintenance_with_skep", |()| run(Side::build(true)?)),
    slow("routine_maintenance_with_live_restore", |()| {
        let side = Side::build(true)?;
        upgrade_engine(side.worker())?;
        side.wait_for_containers(2)?;
        run(side)
    }),
];

/// A row's name, the number of tasks that run afterwards, and its work.
type Row = (&'static str, usize, fn(&Side) -> Result<()>);

const ROWS: &[Row] = &[
    ("stop Docker", 2, |side| side.while_stopped("! pgrep -x httpd")),
    ("restart Docker", 2, |side| {
        side.on_worker("systemctl restart docker")
    }),
    ("kill Docker", 2, |side| {
        side.on_worker("systemctl kill --kill-who=main --signal=KILL docker")
    }),
    ("upgrade Docker", 2, |side| side.on_worker(UPGRADE)),
    ("restart the agent", 2, |side| {
        side.keeps_database("systemctl restart skep")
    }),
    ("upgrade Skep", 2, |side| {
        side.keeps_database("dpkg --install /root/skep-next.deb")
    }),
    ("stop the agent for a while", 2, |side| {
        let seconds = OBSERVATION_TIME.as_secs();
        side.keeps_database(&format!(
            "systemctl stop skep; sleep {seconds}; systemctl start skep"
        ))
    }),
    ("take a cold backup", 2, |side| {
        side.while_stopped(
            "cd /var/lib/docker/volumes; cp -a data /root/backup; sleep 2; diff -r data /root/backup",
        )
    }),
    ("move the data root", 2, |side| {
        side.while_stopped(COPY_DATA_ROOT)?;
        side.wait_for_containers(2)?;
        side.manager()
            .sh("docker service update --quiet --force db")
            .map(drop)
    }),
    ("reboot", 2, |side| side.worker().reboot()),
    ("cut the worker from the leader", 2, |side| {
        let filter = format!("-s {} -d {}", side.worker().address(), side.manager().address());
        side.observe_with_rule(&filter, Side::log_request)
    }),
    ("enable ufw", 2, enable_ufw),
    ("remove a service while its node is away", 1, |side| {
        side.with_rule(&format!("-s {}", side.worker().address()), || {
            wait_for(side.manager(), "docker node ls | grep 'machine3 *Down'")?;
            side.manager().sh("docker service rm web").map(drop)
        })
    }),
    ("remove the node", 0, |side| {
        side.manager().sh("docker node rm --force machine3").map(drop)
    }),
];

/// Longer than the timeouts of a node's heartbeats and of the probes between managers.
const OBSERVATION_TIME: Duration = Duration::from_secs(35);

/// The database notes its starts, its commits and its clean stops outside of Docker's data.
const DEPLOY: &str = r#"create() { docker service create --detach --no-resolve-image --constraint node.hostname==machine3 --name "$@"; }
create web --init --publish mode=host,published=8080,target=80 busybox httpd -f -vv -h /etc
create db --mount src=data,dst=/data --mount type=bind,src=/srv,dst=/notes busybox sh -c '
    trap "sleep 2; echo >>/notes/stops; exit 0" TERM; echo >>/notes/starts; echo started
    while :; do echo >>/data/rows; echo >>/notes/commits; sleep 0.2; done'"#;
/// Commits are read before rows, because the database keeps writing.
const COUNT: &str = "count() { wc -l <$1; }; touch /srv/stops; count /srv/commits
count $(docker info --format '{{.DockerRootDir}}')/volumes/data/_data/rows; count /srv/starts; count /srv/stops
docker ps --quiet --filter name=^db | wc -l; docker ps --quiet --filter label=com.docker.swarm.task | wc -l";

/// The counts are totals since the first row.
#[derive(Debug, Default, PartialEq)]
struct Outcome {
    lost_commits: usize,
    containers: usize,
    unclean_stops: usize,
    logs_fail: bool,
}

struct Side {
    machines: Machines,
    is_skep: bool,
}

fn run(side: Side) -> Result<()> {
    let is_skep = side.is_skep;
    side.on_worker(RUN)?;
    for &(name, containers, work) in ROWS {
        side.on_worker("systemctl reset-failed docker")?;
        if is_skep {
            side.on_worker(RUN_MORTAL)?;
        }
        let result = work(&side).and_then(|()| side.wait_for_containers(containers));
        let result = result.and_then(|()| side.check_abilities());
        let outcome = side.outcome().context(name)?;
        println!("    {name}: {outcome:?}");
        if let Err(error) = result {
            ensure!(!is_skep, "{name}: {error:#}");
            println!("        {error:#}");
        }
        let ideal = Outcome {
            containers,
            ..Outcome::default()
        };
        ensure!(!is_skep || outcome == ideal, "{name}: {outcome:?}");
    }
    Ok(())
}

/// Applies the rule of `ufw enable` that matters here. A leader can step down only among three managers.
fn enable_ufw(side: &Side) -> Result<()> {
    side.manager().sh("docker node promote machine3")?;
    wait_for(side.worker(), "docker node ls | grep 'machine3.*Reachable'")?;
    // Logs need a new connection, in Swarm too.
    let observed = side.observe_with_rule("! -i lo --syn", |_| Ok(()));
    wait_for(side.manager(), "docker node demote machine3")?;
    wait_for(side.worker(), "docker info | grep 'Is Manager: false'")?;
    observed
}

impl Side {
    fn build(is_skep: bool) -> Result<Side> {
        let side = Side {
            machines: boot(&[0; 3])?,
            is_skep,
        };
        if is_skep {
            side.machines
                .on_all(|machine| install(machine, "/root/skep.deb"))?;
        }
        side.manager().sh("docker swarm init")?;
        for (number, role) in [(2, "manager"), (3, "worker")] {
            let join = side
                .manager()
                .sh(&format!("docker swarm join-token {role} | grep -e --token"))?;
            side.machines.machine(number).sh(&join)?;
        }
        side.manager().sh(DEPLOY)?;
        side.wait_for_containers(2)?;
        Ok(side)
    }

    fn manager(&self) -> &Machine {
        self.machines.machine(1)
    }

    fn worker(&self) -> &Machine {
        self.machines.machine(3)
    }

    fn on_worker(&self, script: &str) -> Result<()> {
        self.worker().sh(script).map(drop)
    }

    fn check_abilities(&self) -> Result<()> {
        if !self.is_skep {
            return Ok(());
        }
        self.on_worker("docker start plain a-sidecar")?;
        expect_abilities(self.worker()).and_then(|()| expect_handled_exits(self.worker()))
    }

    /// Runs a script about Skep's agent, which must not restart the database.
    fn keeps_database(&self, script: &str) -> Result<()> {
        if !self.is_skep {
            return Ok(());
        }
        let task = || {
            self.manager()
                .sh("docker service ps --quiet --filter desired-state=running db")
        };
        let before = task()?;
        self.on_worker(script)?;
        self.wait_for_containers(2)?;
        ensure!(task()? == before, "the database has a new task");
        Ok(())
    }

    fn while_stopped(&self, script: &str) -> Result<()> {
        self.on_worker("systemctl stop docker")?;
        self.on_worker(script).and(self.on_worker(START))
    }

    /// Drops the packets to port 2377 that match `filter` on all machines, for as long as `work` takes.
    fn with_rule(&self, filter: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let iptables = |action| {
            let command = format!("iptables {action} INPUT -p tcp --dport 2377 {filter} -j DROP");
            self.machines.on_all(|machine| machine.sh(&command)).map(drop)
        };
        iptables("-I")?;
        work().and(iptables("-D"))
    }

    /// The leader, the nodes and the tasks must stay as they are while the rule is in force, and `check` must pass.
    fn observe_with_rule(&self, filter: &str, check: fn(&Side) -> Result<()>) -> Result<()> {
        let state = || {
            self.manager()
                .sh("docker node ls; docker service ps --quiet --filter desired-state=running db web")
        };
        let before = state()?;
        self.with_rule(filter, || {
            std::thread::sleep(OBSERVATION_TIME);
            let after = state()?;
            ensure!(after == before, "before:\n{before}\nafter:\n{after}");
            check(self)
        })
    }

    fn wait_for_containers(&self, count: usize) -> Result<()> {
        wait_for(
            self.worker(),
            &format!(
                "tasks=$(docker ps --quiet --filter label=com.docker.swarm.task); test $(echo $tasks | wc -w) = {count}"
            ),
        )?;
        if count > 0 {
            swarm::wait_for_nodes(self.manager(), 3, DEFAULT_TIMEOUT)?;
            wait_for(
                self.worker(),
                "before=$(wc -l </srv/commits); sleep 1; test $(wc -l </srv/commits) != $before",
            )?;
        }
        Ok(())
    }

    /// Sends requests until the newest one shows in `docker service logs`.
    fn log_request(&self) -> Result<()> {
        let script = format!(
            "path=/$(date +%s%N); curl --silent --max-time 5 http://{}:8080$path
            timeout 20 docker service logs --tail 5 web 2>&1 | grep $path",
            self.worker().address()
        );
        until("a request in the log", OBSERVATION_TIME, || {
            self.manager().sh(&script).map(Some)
        })
        .map(drop)
    }

    fn outcome(&self) -> Result<Outcome> {
        let text = self.worker().sh(COUNT)?;
        let counts: Vec<usize> = text.lines().map(str::parse).collect::<Result<_, _>>()?;
        let [commits, rows, starts, stops, databases, containers] = counts[..].try_into()?;
        Ok(Outcome {
            lost_commits: usize::saturating_sub(commits, rows),
            containers,
            unclean_stops: starts.saturating_sub(stops + databases),
            logs_fail: containers > databases && self.log_request().is_err(),
        })
    }
}
