//! Renames, removes and recreates a service whose container stops only when the test lets it. Each container
//! locks a file in the volume, and notes it if another container has the lock.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skep_tests::health::{Repair, check_fault_among_others, wait_until_healthy};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, swarm};

use super::backups::{status, wait_for_text};

pub const TESTS: &[Test<()>] = &[slow("a_renamed_database_never_runs_twice", |()| run())];

const DATA: &str = "/var/lib/docker/volumes/shop_data/_data";
const DATABASE: &str = "cd /data; mkdir lock || echo overlap >>log; echo start >>log
    trap 'until rm release; do sleep 0.1; done 2>/dev/null; rmdir lock; exit' TERM; sleep 9999 & wait";
/// Services of one stack that are created within this time are no duplicates.
const DEPLOYMENT_PERIOD: Duration = Duration::from_secs(61);

struct Fixture {
    cluster: Cluster,
}

fn run() -> Result<()> {
    let cluster = Cluster::builder("writers").nodes(2).build()?;
    swarm::form_with_managers(&cluster, 1)?;
    let fixture = Fixture { cluster };
    let result = (|| {
        fixture.docker("node update --availability pause node1")?;
        fixture.deploy("db", &[])?;
        for service in ["shop_db", "shop_sidecar"] {
            fixture.wait_until_running(service)?;
        }
        fixture.docker("node update --availability active node1")?;
        fixture.recreate().context("a removal and a deployment")?;
        std::thread::sleep(DEPLOYMENT_PERIOD);
        fixture.rename().context("a rename")?;
        fixture.prune().context("a rename with --prune")?;
        fixture
            .rename_while_away()
            .context("a rename while the node is away")?;
        let log = fixture.shell("cat log")?;
        ensure!(log.trim() == ["start"; 5].join("\n"), "{log}");
        wait_until_healthy(fixture.manager())
    })();
    result.with_context(|| {
        format!(
            "{:?}\n{:?}",
            fixture.docker("stack ps --no-trunc shop"),
            status(fixture.manager())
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

    fn docker(&self, line: &str) -> Result<String> {
        self.manager().docker_ok(&Vec::from_iter(line.split(' ')))
    }

    /// Runs a script in the volume.
    fn shell(&self, script: &str) -> Result<String> {
        self.worker()
            .exec(&["sh", "-ec", &format!("cd {DATA}; {script}")])?
            .ok()
    }

    /// Deploys the database under this name, with a sidecar that also writes to its volume.
    fn deploy(&self, name: &str, options: &[&str]) -> Result<()> {
        let service = |script: &str, grace: &str| -> Value {
            json!({"image": "busybox", "command": ["sh", "-c", script], "volumes": ["data:/data"], "stop_grace_period": grace})
        };
        let services = json!({name: service(DATABASE, "10m"), "sidecar": service("sleep 9999", "0s")});
        let file = self.cluster.logs().join("shop.yml");
        fs::write(
            &file,
            json!({"version": "3.8", "services": services, "volumes": {"data": {}}}).to_string(),
        )?;
        let deploy = [
            "stack",
            "deploy",
            "--resolve-image=never",
            "-c",
            file.to_str().context("path")?,
            "shop",
        ];
        self.manager().docker_ok(&[&deploy, options].concat()).map(drop)
    }

    fn wait_until_running(&self, service: &str) -> Result<()> {
        let tasks = format!(
            "service ps --filter desired-state=running --format {} {service}",
            "{{.Node}}:{{.CurrentState}}"
        );
        wait_for_text("node2:Running", || self.docker(&tasks))
    }

    fn wait_for_error(&self, service: &str, error: &str) -> Result<()> {
        wait_for_text(error, || self.docker(&format!("service ps --no-trunc {service}")))
    }

    /// Checks that `new` waits for the container of `old`. Then lets that container stop.
    fn hand_over(&self, old: &str, new: &str) -> Result<()> {
        self.wait_for_error(new, &format!("waiting for container {old}.1."))?;
        self.shell("touch release")?;
        self.wait_until_running(new)
    }

    fn recreate(&self) -> Result<()> {
        self.docker("service rm shop_db")?;
        self.deploy("db", &[])?;
        self.hand_over("shop_db", "shop_db")
    }

    fn rename(&self) -> Result<()> {
        self.deploy("postgres", &[])?;
        let problem = "service shop_db uses volume shop_data, and service shop_postgres is a duplicate of it";
        self.wait_for_error("shop_postgres", problem)?;
        check_fault_among_others(self.manager(), problem, Repair::LastResort)?;
        self.wait_for_error("shop_postgres", "waiting for container shop_db.1.")?;
        // The sidecar has run beside the old container, so it does not wait.
        self.docker("service update --quiet --force --update-monitor 100ms shop_sidecar")?;
        self.hand_over("shop_db", "shop_postgres")
    }

    fn prune(&self) -> Result<()> {
        self.deploy("pg", &["--prune"])?;
        self.hand_over("shop_postgres", "shop_pg")
    }

    /// The managers forget the old task, so only the node knows of its container. The agent restarts too.
    fn rename_while_away(&self) -> Result<()> {
        self.worker().stop_agent(nix::sys::signal::Signal::SIGKILL)?;
        wait_for_text("Down", || self.docker("node ls"))?;
        self.deploy("last", &["--prune"])?;
        self.wait_for_error("shop_last", "volume shop_data is on node2, which is down")?;
        self.worker().start_agent()?;
        self.hand_over("shop_pg", "shop_last")
    }
}
