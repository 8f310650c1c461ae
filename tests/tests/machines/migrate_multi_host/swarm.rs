//! A Docker swarm of three machines with eleven stacks (`old_swarm.sh`), and the checks that it is intact in
//! Docker Swarm or in Skep.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::machines::{Machine, Machines};
use skep_tests::registry::Registry;
use skep_tests::wait::every;

use crate::install;

/// Eleven containers start on each side, beside the other tests of this layer.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(180);
const STACKS: &str = include_str!("old_swarm.sh");
/// `user:password` in base64.
const LOGIN: &str = "dXNlcjpwYXNzd29yZA==";

const SSH: &str = "mkdir -p /root/.ssh; echo 'StrictHostKeyChecking no
LogLevel error' >/root/.ssh/config; systemctl enable --now ssh";
/// What must be the same after every move. Services that return to Docker Swarm get new ids, so theirs are
/// not listed.
const IDENTITY: &str = "docker info --format '{{.Swarm.Cluster.ID}}'
docker node inspect --format '{{.ID}} {{.Description.Hostname}} {{.Spec.Role}} {{.Spec.Availability}} {{.Status.State}} \
{{index .Spec.Labels \"disk\"}}' machine1 machine2 machine3
for kind in secret config; do docker $kind ls --format '{{.ID}} {{.Name}}' | sort; done
docker network inspect --format '{{.Id}} {{(index .IPAM.Config 0).Subnet}}' shared web_default";
const RUNNING: &str = "admin_app files_app monitor_agent monitor_agent monitor_agent pinned_app private_app shop_db vault_app web_app \
                       web_proxy web_proxy web_proxy wiki_db";
const DIGESTS: &str =
    "for n in $(seq 20); do cat SECRETS/secret$n; [ $n = 20 ] || cat CONFIGS/config$n; done | sha256sum";
const DIAGNOSTICS: &str = "exec 2>&1; set +e
timeout 10 docker node ls; timeout 10 docker service ps --no-trunc $(timeout 10 docker service ls -q) | tr -s ' ' | cut -c 1-600
timeout 10 docker ps; for unit in skep docker; do journalctl --unit $unit --lines 60 --no-pager | cut -c 1-300; done";

pub struct Swarm {
    pub machines: Machines,
    identity: String,
    _registry: Registry,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Side {
    Docker,
    Skep,
}

/// Lets root on the first machine log in on all machines.
pub fn allow_ssh(machines: &Machines) -> Result<()> {
    let key = "mkdir -p /root/.ssh; ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519; cat /root/.ssh/id_ed25519.pub";
    let key = machines.machine(1).sh(key)?;
    let script = format!("{SSH}; echo '{key}' >/root/.ssh/authorized_keys");
    machines.on_all(|machine| machine.sh(&script)).map(drop)
}

/// Adds the tasks and logs of all machines to the error of `test`.
pub fn with_diagnostics(machines: &Machines, test: impl FnOnce() -> Result<()>) -> Result<()> {
    test().map_err(|error| {
        let diagnostics = machines.all.iter().map(|machine| {
            let output = machine
                .sh(DIAGNOSTICS)
                .unwrap_or_else(|error| format!("no evidence: {error:#}"));
            format!("\n== {}\n{output}", machine.name())
        });
        anyhow::anyhow!("{error:#}{}", String::from_iter(diagnostics))
    })
}

impl Swarm {
    pub fn make(machines: Machines) -> Result<Swarm> {
        let registry = Registry::start_for_machines(&machines, LOGIN, &["1"])?;
        let first = machines.machine(1);
        let name = registry.name();
        allow_ssh(&machines)?;
        machines.on_all(|machine| {
            machine.sh(&format!(
                r#"mkdir -p /etc/docker /root/jobs /root/files; echo '{{"insecure-registries": ["{name}"]}}' >/etc/docker/daemon.json; systemctl reload docker"#
            ))
        })?;
        first.sh(&format!(
            r#"docker swarm init
            mkdir /root/.docker; echo '{{"auths": {{"{name}": {{"auth": "{LOGIN}"}}}}}}' >/root/.docker/config.json"#
        ))?;
        for (number, role) in [(2, "manager"), (3, "worker")] {
            let token = first.sh(&format!("docker swarm join-token --quiet {role}"))?;
            machines
                .machine(number)
                .sh(&format!("docker swarm join --token {token} {}", first.address()))?;
        }
        first.sh(&format!(
            "registry={name}\n{STACKS}\nrm /root/.docker/config.json"
        ))?;
        machines.on_all(|machine| install(machine, "/root/skep.deb"))?;
        let swarm = Swarm {
            identity: first.sh(IDENTITY)?,
            machines,
            _registry: registry,
        };
        swarm.with_diagnostics(|swarm| swarm.wait_until_intact(Side::Docker))?;
        Ok(swarm)
    }

    /// The manager that runs the commands.
    pub fn first(&self) -> &Machine {
        self.machines.machine(1)
    }

    pub fn with_diagnostics(&self, test: impl FnOnce(&Swarm) -> Result<()>) -> Result<()> {
        with_diagnostics(&self.machines, || test(self))
    }

    /// Waits until all hosts are on this side, and everything is as it was.
    pub fn wait_until_intact(&self, side: Side) -> Result<()> {
        every(
            Duration::from_secs(1),
            "the entire swarm",
            STARTUP_TIMEOUT,
            || self.check(side).map(Some),
        )
        .map(drop)
    }

    /// Pings a task's own address, which needs no IPVS. The timeout allows for gossip, and is well below the
    /// 60 s after which a worker tries again to join it.
    pub fn check_worker_reaches_remote_task(&self) -> Result<()> {
        let task = "$(docker ps --quiet --filter name=monitor_agent)";
        let template = "{{.NetworkSettings.Networks.monitor_default.IPAddress}}";
        let address = self
            .first()
            .sh(&format!("docker inspect --format '{template}' {task}"))?;
        let ping = format!("docker run --rm --network container:{task} busybox ping -c 1 -W 1 {address}");
        let worker = self.machines.machine(3);
        every(
            Duration::from_secs(1),
            "a reply from a remote task",
            Duration::from_secs(10),
            || worker.sh(&ping).map(Some),
        )
        .map(drop)
    }

    fn check(&self, side: Side) -> Result<()> {
        let running = self.machines.on_all(|machine| {
            machine.sh("docker ps --filter label=com.docker.stack.namespace --format '{{.Label \"com.docker.swarm.service.name\"}}'")
        })?;
        let mut all: Vec<&str> = running.iter().flat_map(|names| names.lines()).collect();
        all.sort_unstable();
        ensure!(all.join(" ") == RUNNING, "these run: {running:?}");
        let identity = self.first().sh(IDENTITY)?;
        ensure!(
            identity == self.identity,
            "{identity}\nwas before:\n{}",
            self.identity
        );
        let vault = running.iter().position(|names| names.contains("vault_app"));
        self.check_secrets_and_configs(&self.machines.all[vault.context("no vault")?])?;
        self.machines.on_all(|machine| self.check_host(machine, side))?;
        self.check_data()
    }

    fn check_secrets_and_configs(&self, vault: &Machine) -> Result<()> {
        let created = DIGESTS
            .replace("SECRETS", "/root/payloads")
            .replace("CONFIGS", "/root/payloads");
        let seen = DIGESTS.replace("SECRETS", "/run/secrets").replace("CONFIGS", "");
        let seen = vault.sh(&format!(
            "docker exec $(docker ps --quiet --filter name=vault_app) sh -c '{seen}'"
        ))?;
        ensure!(
            seen == self.first().sh(&created)?,
            "a secret or a config has changed"
        );
        Ok(())
    }

    /// The host is on this side, responds with its own tasks, and has nothing left of the move.
    fn check_host(&self, machine: &Machine, side: Side) -> Result<()> {
        let version = machine.sh("docker version --format '{{json .Server}}'")?;
        ensure!(version.contains("Skep") == (side == Side::Skep), "{version}");
        let ports: &[u16] = if side == Side::Skep {
            &[8001, 8002, 8003]
        } else {
            &[8001, 8002]
        };
        for port in ports {
            let replies = self
                .machines
                .client
                .get(&format!("http://{}:{port}/", machine.address()), 1)?;
            replies
                .first()
                .context("no reply")?
                .server_info()
                .with_context(|| format!("port {port}"))?;
        }
        let left = machine.sh(
            "for file in /var/lib/docker/swarm.from-skep /etc/skep/migrate-undo.key /var/lib/skep/network/forwarding.json; do
                [ ! -e $file ] || echo $file; done
            docker ps --all --format '{{.Names}}' --filter name=skep-hold",
        )?;
        ensure!(left.is_empty(), "left behind: {left}");
        Ok(())
    }

    /// No database has ever started on another host, which would have made a volume there. Nor has the task
    /// with a bind mount. The job has run once.
    pub fn check_data(&self) -> Result<()> {
        let volumes = self
            .machines
            .on_all(|machine| machine.sh("ls /var/lib/docker/volumes | grep _data || true"))?;
        ensure!(volumes == ["", "wiki_data", "shop_data"], "volumes: {volumes:?}");
        let dirs = self.machines.on_all(|machine| machine.sh("ls /root/files"))?;
        ensure!(dirs == ["", "used", ""], "bind mounts: {dirs:?}");
        let jobs = self
            .machines
            .on_all(|machine| machine.sh("cat /root/jobs/log 2>/dev/null || true"))?;
        ensure!(jobs.concat() == "ran", "runs of the job: {jobs:?}");
        Ok(())
    }
}
