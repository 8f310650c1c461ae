//! Compares how Swarm and Skep schedule services that have local volumes and ask for no volume feature. Skep
//! must keep them as available as Swarm does. Each side has a separate cluster of three nodes.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Engine, dead_plugin, swarm, until};

use super::script::words;
use super::{DIRECTORY, build_images, concurrently};

pub const TESTS: &[Test<()>] = &[slow("local_volumes_cost_no_availability", compare)];

/// The time for one outcome. A dead plugin delays each of the Engine's volume lookups by 15 s.
const TIMEOUT: Duration = Duration::from_secs(90);
const CREATE: &str =
    "service create --quiet --detach --no-resolve-image --stop-grace-period 0s --restart-delay 1s";
const UPDATE: &str = "service update --quiet --detach";

/// What one side did in one situation.
struct Outcome {
    situation: &'static str,
    expected: &'static str,
    /// The last observation. The side has waited for `expected`.
    seen: String,
    /// The output of `docker service ps`, if `seen` is not as expected.
    tasks: String,
}

struct Side {
    cluster: Cluster,
    outcomes: Vec<Outcome>,
}

fn compare(_: &()) -> Result<()> {
    build_images()?;
    let (swarm, skep) = concurrently(|| run_script("volumesa", false), || run_script("volumesb", true))?;
    let mut failures = Vec::new();
    for (swarm, skep) in swarm.iter().zip(&skep) {
        let line = format!(
            "{}: Swarm {:?}, Skep {:?}",
            swarm.situation, swarm.seen, skep.seen
        );
        println!("    {line}");
        // If Swarm does not do what is expected, the script has not created the situation.
        if skep.seen != swarm.seen || swarm.seen != swarm.expected {
            failures.push(format!(
                "{line}, expected {:?}\n{}\n{}",
                swarm.expected, swarm.tasks, skep.tasks
            ));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn run_script(label: &str, has_agent: bool) -> Result<Vec<Outcome>> {
    let builder = Cluster::builder(label).nodes(3).engine(Engine::System);
    let builder = if has_agent {
        builder
    } else {
        builder.without_agent()
    };
    let cluster = builder.build()?;
    println!("{}", cluster.summary());
    swarm::form_with_managers(&cluster, 1)?;
    let mut side = Side {
        cluster,
        outcomes: Vec::new(),
    };
    side.compete_for_a_node()?;
    side.start_on_one_node()?;
    side.spread()?;
    side.drain_a_node()?;
    side.kill_a_node()?;
    side.kill_a_plugin()?;
    Ok(side.outcomes)
}

/// The script. Each part continues the one before.
impl Side {
    fn compete_for_a_node(&mut self) -> Result<()> {
        let port = |port: u16| format!("--publish mode=host,published={port},target=80 skep-test");
        let certs = "--mount src=certs,dst=/c";
        self.set_availability("pause", &["node1", "node3"])?;
        self.create("db", &format!("--mount src=db,dst=/d {certs},ro skep-test"))?;
        self.create("grown", &format!("--mount src=grown,dst=/d {}", port(8081)))?;
        self.observe_nodes("a database reads certificates", "db", "node2")?;
        self.observe_nodes("a service starts with one replica", "grown", "node2")?;
        self.set_availability("active", &["node1", "node3"])?;
        self.docker(&format!("{UPDATE} --replicas 3 grown"))?;
        self.create("web", &format!("--replicas 3 {certs},ro {}", port(8082)))?;
        self.observe_count("replicas with a host port read them too", "web", "3")?;
        let writer = format!("--constraint node.hostname==node3 {certs} skep-test");
        self.create("certbot", &writer)?;
        self.observe_count("their writer starts on another node", "certbot", "1")?;
        self.observe_count("the service has grown, with a host port", "grown", "3")?;
        self.observe_count("the database runs after the writer's start", "db", "1")?;
        self.observe_count("the replicas run after the writer's start", "web", "3")?;
        self.docker("service rm db web certbot")?;
        self.set_availability("drain", &["node3"])?;
        self.observe_count("one node of the grown service is drained", "grown", "2")?;
        self.set_availability("drain", &["node2"])?;
        self.observe_count("its first node is drained too", "grown", "1")?;
        self.set_availability("active", &["node2"])?;
        self.observe_count("its first node returns", "grown", "2")?;
        self.set_availability("active", &["node3"])?;
        self.observe_count("the other node returns", "grown", "3")?;
        self.docker("service rm grown").map(drop)
    }

    fn start_on_one_node(&mut self) -> Result<()> {
        self.set_availability("pause", &["node1", "node3"])?;
        self.create("crowd", "--replicas 3 --mount src=crowd,dst=/d skep-test")?;
        self.create(
            "job",
            "--mode replicated-job --mount src=scratch,dst=/d busybox touch /d/file",
        )?;
        self.deploy_stack()?;
        self.observe_nodes(
            "replicas start on the only active node",
            "crowd",
            "node2 node2 node2",
        )?;
        self.observe_nodes("a stack starts there", "app_db", "node2")?;
        self.observe("a job runs there", "job", "1", |side| side.completions("job"))?;
        self.set_availability("active", &["node1", "node3"])
    }

    fn spread(&mut self) -> Result<()> {
        self.docker(&format!("{UPDATE} --force crowd"))?;
        self.observe_nodes("a forced update spreads them", "crowd", "node1 node2 node3")?;
        self.create(
            "cache",
            "--replicas 3 --env VERSION=1 --mount src=cache,dst=/d skep-test",
        )?;
        let shared = "--mount src=shared,dst=/d --publish mode=host,published=8080,target=80 skep-test";
        self.create("left", shared)?;
        self.observe_count("a service has a volume and a host port", "left", "1")?;
        // An identical service would count as a rename, and wait for the data.
        self.create("right", &format!("--env SIDE=right {shared}"))?;
        self.observe_count("a second one has the same volume name and port", "right", "1")?;
        self.observe_nodes("replicas with a cache spread", "cache", "node1 node2 node3")?;
        self.docker("service rm left right").map(drop)
    }

    fn drain_a_node(&mut self) -> Result<()> {
        self.docker("stack rm app")?;
        until("the removal of the stack's volume", TIMEOUT, || {
            self.cluster
                .node(2)
                .docker_ok(&["volume", "rm", "app_data"])
                .map(Some)
        })?;
        self.set_availability("drain", &["node2"])?;
        self.deploy_stack()?;
        self.docker(&format!("{UPDATE} --force job"))?;
        self.observe_moved("their node is drained", "cache", "node2")?;
        self.observe_moved("the node on which all had started is drained", "crowd", "node2")?;
        self.observe_count("stack rm, volume rm, drain, deploy", "app_db", "1")?;
        self.observe("a job runs again during the drain", "job", "2", |side| {
            side.completions("job")
        })?;
        self.observe_update("an update follows the drain", 2)?;
        self.docker("service rm crowd job app_db")?;
        self.set_availability("active", &["node2"])
    }

    fn kill_a_node(&mut self) -> Result<()> {
        self.observe(
            "a replica runs on the node that will die",
            "cache",
            "true",
            |side| Ok(side.nodes("cache")?.contains(&"node3".to_string()).to_string()),
        )?;
        self.cluster.node(3).kill()?;
        self.observe_moved("their node dies", "cache", "node3")?;
        self.observe_update("an update follows the failure", 3)
    }

    fn kill_a_plugin(&mut self) -> Result<()> {
        dead_plugin::create(self.cluster.node(2))?;
        self.create(
            "fresh",
            "--constraint node.hostname==node2 --mount src=fresh,dst=/d skep-test",
        )?;
        self.observe_count(
            "a volume plugin is dead, and a task has a new local volume",
            "fresh",
            "1",
        )
    }
}

/// Commands and observations.
impl Side {
    fn docker(&self, line: &str) -> Result<String> {
        let words = words(line)?;
        self.cluster
            .node(1)
            .docker_ok(&Vec::from_iter(words.iter().map(String::as_str)))
    }

    fn create(&self, name: &str, options: &str) -> Result<()> {
        self.docker(&format!("{CREATE} --name {name} {options}"))
            .map(drop)
    }

    fn deploy_stack(&self) -> Result<()> {
        let file = format!("{DIRECTORY}/files/database.yml");
        let deploy = [
            "stack",
            "deploy",
            "--resolve-image=never",
            "--compose-file",
            &file,
            "app",
        ];
        self.cluster.node(1).docker_ok(&deploy).map(drop)
    }

    /// Retries, because Swarm refuses an update that coincides with a report of the node.
    fn set_availability(&self, availability: &str, nodes: &[&str]) -> Result<()> {
        for node in nodes {
            let update = format!("node update --availability {availability} {node}");
            until(&update, TIMEOUT, || self.docker(&update).map(Some))?;
        }
        Ok(())
    }

    /// The sorted names of the nodes of the tasks that run and should run.
    fn nodes(&self, service: &str) -> Result<Vec<String>> {
        let format = "{{.DesiredState}}/{{.CurrentState}}/{{.Node}}";
        let tasks = self.docker(&format!("service ps --format {format} {service}"))?;
        let running = tasks.lines().filter(|task| task.starts_with("Running/Running"));
        let mut nodes = Vec::from_iter(running.filter_map(|task| Some(task.rsplit_once('/')?.1.to_string())));
        nodes.sort();
        Ok(nodes)
    }

    fn completions(&self, job: &str) -> Result<String> {
        let states = self.docker(&format!("service ps --format {} {job}", "{{.CurrentState}}"))?;
        Ok(states.matches("Complete").count().to_string())
    }

    fn observe_nodes(
        &mut self,
        situation: &'static str,
        service: &str,
        expected: &'static str,
    ) -> Result<()> {
        self.observe(situation, service, expected, |side| {
            Ok(side.nodes(service)?.join(" "))
        })
    }

    fn observe_count(
        &mut self,
        situation: &'static str,
        service: &str,
        expected: &'static str,
    ) -> Result<()> {
        self.observe(situation, service, expected, |side| {
            Ok(side.nodes(service)?.len().to_string())
        })
    }

    /// Counts the replicas that run on other nodes than `lost`.
    fn observe_moved(&mut self, situation: &'static str, service: &str, lost: &str) -> Result<()> {
        self.observe(situation, service, "3", |side| {
            Ok(side
                .nodes(service)?
                .iter()
                .filter(|node| *node != lost)
                .count()
                .to_string())
        })
    }

    /// Updates `cache` one replica at a time, and counts the replicas that run the new version.
    fn observe_update(&mut self, situation: &'static str, version: u32) -> Result<()> {
        self.docker(&format!("{UPDATE} --env-add VERSION={version} cache"))?;
        self.observe(situation, "cache", "3", |side| {
            let ids = side.docker("service ps --quiet --filter desired-state=running cache")?;
            let format = "{{.Status.State}}{{.Spec.ContainerSpec.Env}}";
            let tasks = side.docker(&format!(
                "inspect --type task --format {format} {}",
                ids.replace('\n', " ")
            ))?;
            Ok(tasks
                .matches(&format!("running[VERSION={version}]"))
                .count()
                .to_string())
        })
    }

    /// Waits until `probe` returns `expected`, and records its last result.
    fn observe(
        &mut self,
        situation: &'static str,
        service: &str,
        expected: &'static str,
        probe: impl Fn(&Side) -> Result<String>,
    ) -> Result<()> {
        let mut seen = String::new();
        let reached = until(situation, TIMEOUT, || {
            seen = probe(self)?;
            Ok((seen == expected).then_some(()))
        });
        let tasks = match reached {
            Ok(_) => String::new(),
            Err(error) => {
                let tasks = self.docker(&format!("service ps --no-trunc {service}"));
                format!("{error:#}\n{}", tasks.context(situation)?)
            }
        };
        self.outcomes.push(Outcome {
            situation,
            expected,
            seen,
            tasks,
        });
        Ok(())
    }
}
