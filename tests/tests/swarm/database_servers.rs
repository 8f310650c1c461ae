//! Tests that a database's directory has one server. Real PostgreSQL and Redis record each commit that they have
//! confirmed, and the last server must have all of them.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use skep_tests::health::wait_for_fault;
use skep_tests::suite::{Test, slow};
use skep_tests::{Node, images, swarm, until};

use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    slow("postgresql_has_one_server", |fixture| run(fixture, &POSTGRESQL)),
    slow("redis_has_one_server", |fixture| run(fixture, &REDIS)),
];

const TIMEOUT: Duration = Duration::from_secs(120);
const NODE: &str = "node.hostname==node2";
const START_FIRST: &str =
    "--update-order start-first --rollback-order start-first --update-monitor 1s --rollback-monitor 1s";

struct Server {
    name: &'static str,
    start: &'static str,
    /// Stores `$id`.
    commit: &'static str,
    list: &'static str,
}

const POSTGRESQL: Server = Server {
    name: "PostgreSQL",
    start: "export PGDATA=/data/postgres/db
        [ -d $PGDATA ] || initdb --no-sync --no-locale --wal-segsize=1 >/dev/null
        postgres -k /tmp -c listen_addresses= -c shared_buffers=8MB -c timezone=GMT -c log_timezone=GMT &",
    commit: r#"psql -q -h /tmp postgres -c "CREATE TABLE IF NOT EXISTS commits (id text); INSERT INTO commits VALUES ('$id')""#,
    list: "psql -At -h /tmp postgres -c 'SELECT id FROM commits'",
};

const REDIS: Server = Server {
    name: "Redis",
    start: "cd /data/redis; redis-server --port 0 --unixsocket /tmp/redis --loglevel warning &",
    commit: "redis-cli -e -s /tmp/redis rpush commits $id",
    list: "redis-cli -e -s /tmp/redis lrange commits 0 -1",
};

struct Scene<'a> {
    fixture: &'a Fixture,
    server: &'a Server,
    script: String,
}

fn run(fixture: &Fixture, server: &Server) -> Result<()> {
    images::import_databases(&fixture.cluster.nodes)?;
    let Server { start, commit, .. } = server;
    let script = format!(
        "#!/bin/sh\ntrap end=1 TERM\n{start}\nuntil [ $end ]; do id=$HOSTNAME:$((n += 1))
            {commit} >/dev/null 2>&1 && echo $id >>/data/counter/confirmed; sleep 0.1; done\nkill $!; wait"
    );
    let scene = Scene {
        fixture,
        server,
        script,
    };
    // The nodes share the host's files, so this one needs a /srv of its own.
    scene.sh("mount -t tmpfs -o mode=755 databases /srv")?;
    let result = [
        Scene::updates,
        Scene::replicas,
        Scene::rename,
        Scene::first_starts,
        Scene::bind_mount,
        Scene::shared_directory,
        Scene::plain_container,
        Scene::may_overlap,
    ]
    .iter()
    .try_for_each(|case| case(&scene).and(scene.clean_up()));
    scene.sh("umount -l /srv")?;
    result
}

fn volume(name: &str) -> String {
    format!("--mount type=volume,source=servers-{name},target=/data")
}

impl Scene<'_> {
    fn node(&self) -> &Node {
        self.fixture.node(2)
    }

    fn sh(&self, script: &str) -> Result<String> {
        self.node().exec(&["sh", "-ec", script])?.ok()
    }

    fn docker(&self, line: &str) -> Result<String> {
        self.node().docker_ok(&Vec::from_iter(line.split_whitespace()))
    }

    /// Runs a command line that ends with the image and its command.
    fn with_server(&self, line: &str) -> Result<String> {
        let words = line
            .split_whitespace()
            .chain(["databases", "sh", "-c", &self.script]);
        self.node().docker_ok(&Vec::from_iter(words))
    }

    fn create(&self, name: &str, options: &str) -> Result<String> {
        self.with_server(&format!(
            "service create --detach --no-resolve-image --name {name} --constraint {NODE} {options}"
        ))
    }

    fn wait_for_update(&self, name: &str, state: &str) -> Result<()> {
        let ended = until(&format!("{name} to be {state}"), TIMEOUT, || {
            let now = self.docker(&format!(
                "service inspect --format {{{{.UpdateStatus.State}}}} {name}"
            ))?;
            Ok((now == state).then_some(()))
        });
        ended.map(drop)
    }

    fn update(&self, name: &str) -> Result<()> {
        self.docker(&format!(
            "service update --detach --no-resolve-image --force {name}"
        ))?;
        self.wait_for_update(name, "completed")
    }

    /// Waits until a task of the service says that it waits for a container whose name begins with `holder`.
    fn wait_for_holder(&self, name: &str, holder: &str) -> Result<()> {
        let found = until(&format!("{name} to wait for {holder}"), TIMEOUT, || {
            let errors = self.docker(&format!("service ps --no-trunc --format {{{{.Error}}}} {name}"))?;
            let is_named = errors.contains(&format!("waiting for container {holder}"));
            ensure!(is_named && errors.contains(self.server.name), "{errors}");
            Ok(Some(()))
        });
        found.map(drop)
    }

    /// Waits until one container runs, and has confirmed a commit. It must have the commits of all containers
    /// so far, of which there were at least `containers`.
    fn check(&self, containers: usize) -> Result<()> {
        let ((id, confirmed), _) = until("one server", TIMEOUT, || {
            // The filter `ancestor` would miss a task that runs an earlier import of the same files.
            let all = self.docker("ps --format {{.ID}},{{.Image}}")?;
            let servers = Vec::from_iter(all.lines().filter(|line| line.contains("databases")));
            ensure!(servers.len() == 1, "running: {all}");
            let id = servers[0].split(',').next().unwrap_or_default().to_string();
            let confirmed = self.docker(&format!("exec {id} cat /data/counter/confirmed"))?;
            Ok(confirmed.contains(&id).then_some((id, confirmed)))
        })?;
        let stored = self
            .node()
            .docker_ok(&["exec", &id, "sh", "-c", self.server.list])?;
        let stored = BTreeSet::from_iter(stored.lines());
        let lost = Vec::from_iter(confirmed.lines().filter(|id| !stored.contains(id)));
        ensure!(lost.is_empty(), "lost commits: {lost:?}");
        let writers = Vec::from_iter(confirmed.lines().filter_map(|id| id.split(':').next()));
        let turns = writers.chunk_by(PartialEq::eq).count();
        ensure!(
            turns == BTreeSet::from_iter(&writers).len(),
            "servers have overlapped: {confirmed}"
        );
        ensure!(turns >= containers, "only {turns} servers have run");
        println!(
            "{} kept all {} commits of {turns} servers",
            self.server.name,
            writers.len()
        );
        Ok(())
    }

    fn clean_up(&self) -> Result<()> {
        let services = self.docker("service ls --format {{.Name}}")?;
        if !services.is_empty() {
            self.fixture.remove(&Vec::from_iter(services.lines()))?;
        }
        for node in &self.fixture.cluster.nodes {
            for (list, remove) in [
                ("ps --all --quiet --filter name=servers-plain", "rm --force"),
                ("volume ls --quiet --filter name=servers-", "volume rm"),
                ("config ls --quiet --filter name=servers_", "config rm"),
            ] {
                for id in node.docker_ok(&Vec::from_iter(list.split(' ')))?.lines() {
                    node.docker_ok(&Vec::from_iter(remove.split(' ').chain([id])))?;
                }
            }
        }
        Ok(())
    }

    fn updates(&self) -> Result<()> {
        for (name, mode) in [("db", "replicated"), ("everywhere", "global")] {
            self.create(name, &format!("--mode {mode} {START_FIRST} {}", volume(name)))?;
            self.check(1)?;
            self.update(name)?;
            self.check(2)?;
            self.docker(&format!("service rollback --detach {name}"))?;
            self.wait_for_update(name, "rollback_completed")?;
            self.check(3)?;
            // An image that cannot be pulled must not cost the running server.
            let before = self.docker("ps --quiet")?;
            self.docker(&format!(
                "service update --detach --no-resolve-image --image 127.0.0.1:1/none {name}"
            ))?;
            self.wait_for_update(name, "paused")?;
            ensure!(self.docker("ps --quiet")? == before, "the server was stopped");
            self.clean_up()?;
        }
        Ok(())
    }

    fn replicas(&self) -> Result<()> {
        self.create("db", &volume("replicas"))?;
        self.check(1)?;
        self.docker("service scale --detach db=2")?;
        self.wait_for_holder("db", "db.1.")?;
        wait_for_fault(
            self.node(),
            "service db runs 1 of 2 tasks: waiting for container db.1.",
        )?;
        self.check(1)?;
        self.update("db")?;
        self.check(2)
    }

    /// The other variable keeps the new service from being a duplicate.
    fn rename(&self) -> Result<()> {
        self.create("old", &volume("rename"))?;
        self.check(1)?;
        self.create("new", &format!("--env CHANGED=1 {}", volume("rename")))?;
        self.wait_for_holder("new", "old.1.")?;
        self.node().restart_agent()?;
        self.check(1)?;
        self.fixture.remove(&["old"])?;
        self.check(2)
    }

    /// The server's command is in a script, which the node must read from the container.
    fn first_starts(&self) -> Result<()> {
        let [script, file] = ["start.sh", "servers.yml"].map(|name| self.fixture.cluster.logs().join(name));
        let service = json!({
            "image": "databases",
            "command": ["start.sh"],
            "volumes": ["data:/data"],
            "configs": [{"source": "start", "target": "/bin/start.sh", "mode": 0o555}],
            "deploy": {"placement": {"constraints": [NODE]}},
        });
        let stack = json!({
            "version": "3.8",
            "services": {"one": service, "two": service},
            "volumes": {"data": {"name": "servers-file"}},
            "configs": {"start": {"file": script}},
        });
        fs::write(&script, &self.script)?;
        fs::write(&file, stack.to_string())?;
        self.docker(&format!(
            "stack deploy --resolve-image=never -c {} servers",
            file.display()
        ))?;
        self.wait_for_holder("servers_one servers_two", "servers_")?;
        self.check(1)?;
        let first = self.docker("ps --format {{.Names}}")?;
        self.fixture
            .remove(&[first.split('.').next().context("a name")?])?;
        self.check(2)
    }

    /// The directory has three names: its path, a link, and a volume that binds it.
    fn bind_mount(&self) -> Result<()> {
        self.sh("mkdir -p /srv/db; cd /srv/db; mkdir -m 777 postgres redis counter; ln -s db /srv/link")?;
        self.create(
            "db",
            &format!("{START_FIRST} --mount type=bind,source=/srv/db,target=/data"),
        )?;
        self.check(1)?;
        self.update("db")?;
        self.check(2)?;
        self.create("link", "--mount type=bind,source=/srv/link,target=/data")?;
        let options = "volume-driver=local,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/srv/db";
        self.create("device", &format!("{},{options}", volume("device")))?;
        self.wait_for_holder("link", "db.1.")?;
        self.wait_for_holder("device", "db.1.")?;
        self.check(2)
    }

    /// All nodes see the directory of the logs, as they would an NFS share.
    fn shared_directory(&self) -> Result<()> {
        let dir = self.fixture.cluster.logs().join(self.server.name);
        let dir = dir.display();
        self.sh(&format!(
            "mkdir {dir}; cd {dir}; mkdir -m 777 postgres redis counter"
        ))?;
        let options =
            format!("volume-driver=local,volume-opt=type=none,volume-opt=o=bind,volume-opt=device={dir}");
        self.create("db", &format!("{START_FIRST} {},{options}", volume("share")))?;
        self.check(1)?;
        let update = "service update --detach --no-resolve-image db";
        let other = "node.hostname==node3";
        for (from, to) in [(NODE, other), (other, NODE)] {
            self.docker(&format!("{update} --constraint-rm {from} --constraint-add {to}"))?;
            self.wait_for_update("db", "completed")?;
        }
        self.check(2)?;
        self.clean_up()?;
        self.sh(&format!("rm -r {dir}")).map(drop)
    }

    fn plain_container(&self) -> Result<()> {
        self.with_server("run --detach --name servers-plain --network none --volume servers-plain:/data")?;
        self.check(1)?;
        self.create("db", &volume("plain"))?;
        self.wait_for_holder("db", "servers-plain")?;
        self.check(1)?;
        self.docker("stop servers-plain")?;
        self.check(2)?;
        // Skep cannot keep Docker from starting a second server, so it reports that.
        self.docker("start servers-plain")?;
        let text = format!("and servers-plain both run {}", self.server.name);
        wait_for_fault(self.fixture.node(1), &text).map(drop)
    }

    fn may_overlap(&self) -> Result<()> {
        self.with_server(&format!(
            "service create --detach --no-resolve-image --name spread --replicas 3 {}",
            volume("spread")
        ))?;
        swarm::wait_for_replicas(self.node(), "spread", "3/3", TIMEOUT)?;
        self.docker(&format!(
            "service create --detach --no-resolve-image --name sidecar --constraint {NODE} {} databases sleep 1000",
            volume("spread")
        ))?;
        swarm::wait_for_replicas(self.node(), "sidecar", "1/1", TIMEOUT)?;
        // The label releases a task that already waits.
        self.create("shared", &format!("--env CHANGED=1 {}", volume("spread")))?;
        self.wait_for_holder("shared", "spread.")?;
        self.docker("service update --detach --no-resolve-image --label-add skep.volume.shared=true shared")?;
        swarm::wait_for_replicas(self.node(), "shared", "1/1", TIMEOUT).map(drop)
    }
}
