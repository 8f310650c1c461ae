//! Deploys many versions from a real registry onto small disks, lets the login expire, stops the registry, and
//! kills a node. Node 1 manages and builds the images, and nodes 2 and 3 run the tasks.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use skep_tests::engine::Engine;
use skep_tests::health::{Repair, check_fault_among_others};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, command, http, network, swarm, until, wait};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<()>] = &[
    slow("services_outlive_their_registry_on_the_system_engine", |()| {
        run(Engine::System)
    }),
    slow("services_outlive_their_registry_on_the_newest_engine", |()| {
        run(Engine::Newest)
    }),
];

/// Users, passwords and their bcrypt hashes. The symbols give `+` and `/` in standard base64.
const USERS: [(&str, &str, &str); 5] = [
    (
        "u0",
        "a?bc",
        "$2b$04$eHCi3tnpbs2QKEGaT7yI4uve5fVuGzRimpSlXOweQibxtNIwOqZu6",
    ),
    (
        "u1",
        "ab?c",
        "$2b$04$o.fvkrwD4tPOF7QvhxVrTerAVcebz7dzMz0gyAYDEztMWIFNpB4he",
    ),
    (
        "u2",
        "abc?",
        "$2b$04$/TaPvg5rtvY.X3eGY/wt/OiRPa5LDq2hwFHPl47r4wJCbiWMPmIeq",
    ),
    (
        "u3",
        ">>>~~~",
        "$2b$04$OnvNVYYCZg.gEybTTZWFxuBzxpssaQib51j5pjEbJ6iGy7pFQk/Yy",
    ),
    (
        "u4",
        "?>~?>~x",
        "$2b$04$VIifNSknTEGv9jppKagGRuW1IIlz3uFuwIcobC4L4LkYxfDsHdxru",
    ),
];
const VERSIONS: usize = 50;
/// All versions together are larger than a node's disk.
const VERSION_MB: usize = 5;

struct Fixture {
    cluster: Cluster,
    dir: PathBuf,
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn engine(node: &Node, line: &str) -> Result<String> {
    Ok(node.engine(&words(line))?.ok()?.trim().to_string())
}

fn host() -> String {
    format!("{}:5000", network::CLIENT_ADDRESS)
}

fn login(user: usize) -> String {
    let (name, password, _) = USERS[user];
    json!({"auths": {host(): {"username": name, "password": password}}}).to_string()
}

fn run(kind: Engine) -> Result<()> {
    let cluster = Cluster::builder("year")
        .nodes(3)
        .engine(kind)
        .own_hardware()
        .build()?;
    swarm::form_with_managers(&cluster, 1)?;
    let dir = PathBuf::from("/var/lib")
        .join(cluster.directory().strip_prefix("/run")?)
        .join("registry");
    fs::create_dir_all(&dir)?;
    let fixture = Fixture { cluster, dir };
    fixture.accept(&USERS)?;
    let config = json!({
        "version": "0.1",
        "log": {"level": "error", "accesslog": {"disabled": true}},
        "storage": {"filesystem": {"rootdirectory": fixture.dir}},
        "http": {"addr": ":5000"},
        "auth": {"htpasswd": {"realm": "test", "path": fixture.dir.join("htpasswd")}},
    });
    let file = fixture.dir.join("config.yml").display().to_string();
    fs::write(&file, config.to_string())?;
    let registry = fixture.cluster.client.start_program(&[
        "sh",
        "-c",
        r#"exec docker-registry serve "$0" 2>"$0.log""#,
        &file,
    ])?;
    let result = (|| {
        let curl = format!("curl --silent {}", host());
        until("the registry", DEFAULT_TIMEOUT, || {
            fixture.cluster.client.exec(&words(&curl))?.ok().map(Some)
        })?;
        fixture.publish("own:1")?;
        let own = fixture.deploy_versions().context("deploy")?;
        fixture.move_tags().context("move tags")?;
        fixture.change_tag().context("change a tag")?;
        fixture.expire_login().context("expire the login")?;
        drop(registry);
        fixture.fail_over(&own).context("fail over")
    })();
    result.with_context(|| {
        format!(
            "{:?}",
            fixture
                .manager()
                .docker_ok(&words("service ps --no-trunc web api"))
        )
    })
}

impl Fixture {
    fn manager(&self) -> &Node {
        self.cluster.node(1)
    }

    fn workers(&self) -> &[Node] {
        &self.cluster.nodes[1..]
    }

    fn accept(&self, users: &[(&str, &str, &str)]) -> Result<()> {
        let lines = users
            .iter()
            .map(|(name, _, hash)| [name, ":", hash, "\n"].concat());
        Ok(fs::write(self.dir.join("htpasswd"), lines.collect::<String>())?)
    }

    /// Runs the docker CLI on a node, as a user who has logged in.
    fn docker(&self, node: &Node, user: usize, line: &str) -> Result<String> {
        fs::write(self.dir.join("config.json"), login(user))?;
        let mut command = node.docker_command(&words(line));
        command::run(command.env("DOCKER_CONFIG", &self.dir), DEFAULT_TIMEOUT)?.ok()
    }

    /// Builds and pushes an image that has its name in `/version`. Returns its full name.
    fn publish(&self, name: &str) -> Result<String> {
        let (node, image) = (self.manager(), format!("{}/{name}", host()));
        let script = format!("echo {name} >/version; dd if=/dev/urandom of=/data bs=1M count={VERSION_MB}");
        node.engine(&[
            "run",
            "--network=none",
            "--name=build",
            "busybox",
            "sh",
            "-c",
            &script,
        ])?
        .ok()?;
        engine(node, &format!("commit build {image}"))?;
        engine(node, "rm build")?;
        self.docker(node, 0, &format!("push {image}"))?;
        engine(node, &format!("rmi {image}"))?;
        Ok(image)
    }

    fn create(&self, name: &str, constraint: &str) -> Result<()> {
        let image = self.publish(&format!("{name}:0"))?;
        let options = "--quiet --detach --init --with-registry-auth --restart-delay 1s --update-monitor 1ms";
        let constraints = format!("--constraint node.role==worker --constraint {constraint}");
        let line = format!("service create {options} {constraints} --name {name} {image} sleep 10000");
        self.docker(self.manager(), 0, &line).map(drop)
    }

    /// Waits until the service runs this version. Returns its node and its container.
    fn wait_for(&self, service: &str, version: usize) -> Result<(&Node, String)> {
        let found = wait::every(Duration::from_millis(200), "the version", DEFAULT_TIMEOUT, || {
            let task = swarm::containers(&self.cluster, service)?
                .pop()
                .context("no task")?;
            let node = self.cluster.node(task.node);
            let found = engine(node, &format!("exec {} cat /version", task.id))?;
            ensure!(found == format!("{service}:{version}"), "{found}");
            Ok(Some((node, task.id)))
        });
        Ok(found?.0)
    }

    /// Waits until both workers have the service's image, and returns its name.
    fn wait_for_copies(&self, service: &str) -> Result<String> {
        let inspect =
            format!("service inspect --format {{{{.Spec.TaskTemplate.ContainerSpec.Image}}}} {service}");
        let image = self.manager().docker_ok(&words(&inspect))?.trim().to_string();
        for node in self.workers() {
            until("a copy", DEFAULT_TIMEOUT, || {
                engine(node, &format!("image inspect {image}")).map(Some)
            })?;
        }
        Ok(image)
    }

    /// Returns the names of the user's images.
    fn deploy_versions(&self) -> Result<Vec<String>> {
        let mut own = vec![
            format!("{}/own:1", host()),
            "busybox".to_string(),
            "tagged:1".to_string(),
        ];
        for node in self.workers() {
            self.docker(node, 0, &format!("pull {}", own[0]))?;
        }
        self.create("web", "node.platform.os==linux")?;
        for version in 1..=VERSIONS {
            let image = self.publish(&format!("web:{version}"))?;
            let update = format!("service update --quiet --detach --with-registry-auth --image {image} web");
            self.docker(self.manager(), version % USERS.len(), &update)?;
            self.wait_for("web", version)?;
            let pinned = self.wait_for_copies("web")?;
            for node in self.workers() {
                match version {
                    1 => drop(engine(node, &format!("tag {pinned} tagged:1"))?),
                    // Skep's own pull must have been recorded, or the user's would be mistaken for it.
                    2 => {
                        let is_recorded = format!("grep -qF {pinned} /var/lib/skep/pulled-images.json");
                        until("the record", DEFAULT_TIMEOUT, || {
                            node.exec(&words(&is_recorded))?.ok().map(Some)
                        })?;
                        self.docker(node, 0, &format!("pull {pinned}"))?;
                    }
                    _ => {}
                }
                until("free space", DEFAULT_TIMEOUT, || {
                    let output = node.exec(&words("df --output=pcent /var/lib/docker"))?.ok()?;
                    let percent: u32 = output.trim_matches(|c: char| !c.is_ascii_digit()).parse()?;
                    ensure!(percent <= 85, "{percent} % are used");
                    Ok(Some(()))
                })?;
            }
            own.extend((version == 2).then_some(pinned));
        }
        Ok(own)
    }

    /// A spare copy follows its tag, returns after its removal, and leaves a user's image its tag.
    fn move_tags(&self) -> Result<()> {
        let id = |node, image: &str| engine(node, &format!("image inspect --format {{{{.Id}}}} {image}"));
        let options = "--quiet --detach --with-registry-auth --no-resolve-image";
        let create = |name: &str, image: &str| {
            let line = format!(
                "service create {options} --init --constraint node.role==worker --name {name} {image} sleep 10000"
            );
            self.docker(self.manager(), 0, &line)?;
            anyhow::Ok(self.cluster.node(5 - self.wait_for(name, 0)?.0.number()))
        };
        let built = self.publish("built:0")?;
        for node in self.workers() {
            engine(node, &format!("tag busybox {built}"))?;
        }
        let idle = create("built", &built)?;
        let moved = self.publish("moved:0")?;
        create("moved", &moved)?;
        let same_copies = |old: &str| {
            let found = until("the same copies", DEFAULT_TIMEOUT, || {
                let [one, other] = [2, 3].map(|number| id(self.cluster.node(number), &moved));
                let one = one?;
                Ok((one == other? && one != old).then_some(one))
            });
            found.map(|(id, _)| id)
        };
        let first = same_copies("")?;
        let spare = self.cluster.node(5 - self.wait_for("moved", 0)?.0.number());
        engine(spare, &format!("rmi {moved}"))?;
        same_copies("")?;
        self.publish("moved:0")?;
        self.docker(
            self.manager(),
            0,
            &format!("service update {options} --force moved"),
        )?;
        same_copies(&first)?;
        ensure!(id(idle, &built)? == id(idle, "busybox")?);
        self.manager()
            .docker_ok(&words("service rm built moved"))
            .map(drop)
    }

    /// Sends the dashboard's request, which has no login.
    fn change_tag(&self) -> Result<()> {
        let (old, new) = (self.publish("pinned:0")?, self.publish("pinned:1")?);
        let create =
            format!("service create --quiet --detach --with-registry-auth --replicas 0 --name pinned {old}");
        self.docker(self.manager(), 0, &create)?;
        let absent = format!("{}/pinned:2", host());
        for (image, is_found) in [(new, true), (absent, false)] {
            let mut service = http::get(self.manager(), "/services/pinned")?;
            service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] = json!(image);
            let path = format!(
                "/services/pinned/update?version={}&skepKeepPinned=true",
                service["Version"]["Index"]
            );
            let response = http::request(self.manager(), "POST", &path, Some(&service["Spec"]))?;
            let inspect = "service inspect --format {{.Spec.TaskTemplate.ContainerSpec.Image}} pinned";
            let stored = self.manager().docker_ok(&words(inspect))?;
            ensure!(
                stored.starts_with(&image) && stored.contains("@sha256:") == is_found,
                "{stored}"
            );
            ensure!(response.json()?["Warnings"].is_null() == is_found);
        }
        self.manager().docker_ok(&words("service rm pinned")).map(drop)
    }

    /// `api` may move only after its login has expired, so the other worker needs a login of its own.
    fn expire_login(&self) -> Result<()> {
        let (home, _) = self.wait_for("web", VERSIONS)?;
        let other = self.cluster.node(5 - home.number());
        let constraint = format!("node.hostname=={}", home.name());
        self.create("api", &constraint)?;
        self.wait_for("api", 0)?;
        self.accept(&USERS[4..])?;
        let update = "service update --quiet --detach";
        self.manager()
            .docker_ok(&words(&format!("{update} --constraint-rm {constraint} api")))?;
        let log_in = || {
            let script = r#"mkdir /etc/docker/client; echo "$0" >/etc/docker/client/config.json"#;
            other.exec(&["sh", "-ec", script, &login(4)])?.ok()?;
            // Another login makes the node try again at once. That login has expired too.
            self.docker(self.manager(), 1, &format!("{update} --with-registry-auth api"))
                .map(drop)
        };
        check_fault_among_others(
            self.manager(),
            "service api could start on no other node",
            Repair::By(&log_in),
        )?;
        self.wait_for_copies("api").map(drop)
    }

    fn fail_over(&self, own: &[String]) -> Result<()> {
        for node in self.workers() {
            engine(node, &format!("image inspect {}", own.join(" ")))?;
        }
        let log_options = |service, version| {
            let (node, container) = self.wait_for(service, version)?;
            engine(
                node,
                &format!("inspect --format {{{{.HostConfig.LogConfig.Config}}}} {container}"),
            )
        };
        ensure!(log_options("web", VERSIONS)? == "map[max-file:3 max-size:100m]");
        self.manager().skep(&words("swarm log-rotation off"))?;
        self.wait_for("web", VERSIONS)?.0.kill()?;
        self.wait_for("api", 0)?;
        ensure!(log_options("web", VERSIONS)? == "map[]");
        self.manager()
            .docker_ok(&words("service rollback --quiet --detach web"))?;
        self.wait_for("web", VERSIONS - 1).map(drop)
    }
}
