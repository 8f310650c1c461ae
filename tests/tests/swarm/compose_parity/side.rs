//! One side of the comparison: deploys a project with Compose or with Skep, and runs its probes.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Map, json};
use skep_tests::{Cluster, Node, Output, command, target_dir, wait};

use super::projects::{Origin, Project};
use super::{POLL_INTERVAL, Stage, concurrently};
use crate::compose::SSH;

/// Holds the projects. Test nodes share the machine's files, so each node mounts a tmpfs here.
const ROOT: &str = "/mnt";
/// All projects start at once, on few processors.
const TIMEOUT: Duration = Duration::from_secs(240);
/// `get HOST[:PORT]...` prints which service responds at each address.
const FUNCTIONS: &str = r#"get() {
    for to; do echo "$to $(busybox timeout 3 busybox wget -Y off -qO- http://$to/ 2>/dev/null || echo closed)"; done
}"#;
/// The probe that runs in every container. The logs show each start and each stop signal.
const FILES: &str = "find /data* -type d -maxdepth 0 | xargs stat -c '%n %u %a'; grep -rH '' /data* | sort";
const SEPARATOR: &str = "--- next probe";

/// The sorted outputs of each probe, one for each place where it ran.
pub type View = BTreeMap<String, Vec<String>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    Compose,
    Skep,
}

pub struct Side<'a> {
    tool: Tool,
    cluster: &'a Cluster,
}

struct Container<'a> {
    node: &'a Node,
    id: String,
    service: String,
}

impl Container<'_> {
    fn shell(&self, script: &str) -> Result<Output> {
        self.node.engine(&["exec", &self.id, "sh", "-c", script])
    }
}

impl<'a> Side<'a> {
    /// Gives each node the images and a directory for the projects.
    pub fn new(tool: Tool, cluster: &'a Cluster) -> Result<Self> {
        let prepared = concurrently(&cluster.nodes, |node| {
            node.exec(&["mount", "-t", "tmpfs", "projects", ROOT])?.ok()?;
            let ssh = write(node, "bin/ssh", SSH)?;
            fs::set_permissions(ssh, fs::Permissions::from_mode(0o755))?;
            create_images(node)
        });
        prepared.into_iter().collect::<Result<()>>()?;
        Ok(Self { tool, cluster })
    }

    /// Deploys, updates or crashes the project, and waits until its servers are ready.
    pub fn enter(&self, stage: Stage, project: &Project) -> Result<()> {
        let entered = match stage {
            Stage::Deployment => self.write_files(project).and_then(|()| self.deploy(project, 1)),
            Stage::Update => self.deploy(project, 2),
            Stage::Crash => self.crash(project),
        };
        entered.with_context(|| format!("{:?}", self.tool))
    }

    /// Writes the project's files to the first node. The other nodes get the same paths with other content,
    /// so that a task on a wrong node starts and shows the difference.
    fn write_files(&self, project: &Project) -> Result<()> {
        for node in &self.cluster.nodes {
            for (path, text) in project.files {
                let text = if node.number() == 1 { text } else { node.name() };
                write(node, &format!("{}/{path}", project.name), text)?;
            }
        }
        let path = format!("{}/compose.override.yaml", project.name);
        write(self.cluster.node(1), &path, project.file).map(drop)
    }

    /// Returns what a deployment with the Compose plugin in `target/PLUGINS` would change.
    pub fn plan(&self, project: &Project, plugins: &str) -> Result<String> {
        let mut plan = self.command(project, plugins)?;
        // Compose 2.26 drops a variable without a value, and later releases unset it in the container.
        let plan = command::run(plan.arg("--dry-run").env("APP_UNSET", "set"), TIMEOUT)?;
        plan.ok().context(plugins.to_string())
    }

    fn command(&self, project: &Project, plugins: &str) -> Result<Command> {
        let node = self.cluster.node(1);
        let directory = format!("{ROOT}/{}", project.name);
        let mut deploy = node.space()?.command("env");
        deploy
            .args(["--chdir", &directory])
            .env_clear()
            .env("PATH", format!("{ROOT}/bin:{}", std::env::var("PATH")?))
            .env("HOME", &directory)
            .env("PWD", &directory)
            .env("DOCKER_CONFIG", target_dir().join(plugins))
            .env("REMOTE_HOST", "unix:///run/skep/docker.sock");
        match self.tool {
            Tool::Compose => deploy.args(["docker", "compose", "up", "--detach"]),
            Tool::Skep => deploy
                .arg(node.agent_program()?)
                .args(project.is_remote.then_some("--host=ssh://node1"))
                .args(["stack", "deploy", "--resolve-image", "never", "--timeout", "2m"]),
        };
        Ok(deploy)
    }

    fn deploy(&self, project: &Project, version: u32) -> Result<()> {
        let path = format!("{}/compose.yaml", project.name);
        write(self.cluster.node(1), &path, &defaults(project, version))?;
        let output = command::run(&mut self.command(project, "compose")?, TIMEOUT)?;
        let log = self
            .cluster
            .logs()
            .join(format!("{}-{version}.log", project.name));
        fs::write(log, format!("{}{}", output.stdout, output.stderr))?;
        output.ok()?;
        self.wait_until_ready(project, 1)
    }

    fn crash(&self, project: &Project) -> Result<()> {
        let containers = self.containers(project)?;
        for container in &containers {
            if project.crashes.contains(&container.service.as_str()) {
                // The shell outlives the command, because the end of the container would kill the command.
                let crash = "rm /dev/shm/ready; (sleep 1; kill -USR1 1) >/dev/null 2>&1 &";
                container.shell(crash)?.ok()?;
            }
        }
        self.wait_until_ready(project, containers.len())
    }

    /// Waits until at least `count` containers run, and all of them are ready. A script is never ready, so
    /// this also waits for its end.
    fn wait_until_ready(&self, project: &Project, count: usize) -> Result<()> {
        wait::every(POLL_INTERVAL, "ready servers", TIMEOUT, || {
            let containers = self.containers(project)?;
            ensure!(containers.len() >= count, "{} of {count} run", containers.len());
            for container in containers {
                let is_ready = container.shell("test -e /dev/shm/ready")?.success();
                ensure!(is_ready, "{} is not ready", container.service);
            }
            Ok(Some(()))
        })
        .map(drop)
    }

    fn containers(&self, project: &Project) -> Result<Vec<Container<'a>>> {
        let filter = format!("label=parity.project={}", project.name);
        let format = r#"{{.ID}} {{.Label "parity.service"}}"#;
        let mut containers = Vec::new();
        for node in &self.cluster.nodes {
            let list = node.engine(&["ps", "--filter", &filter, "--format", format])?;
            for (id, service) in list.ok()?.lines().filter_map(|line| line.split_once(' ')) {
                containers.push(Container {
                    node,
                    id: id.to_string(),
                    service: service.to_string(),
                });
            }
        }
        Ok(containers)
    }

    /// Runs all probes of the project, and keeps the result beside the cluster's logs.
    pub fn view(&self, project: &Project) -> Result<View> {
        let mut view = View::new();
        for container in self.containers(project)? {
            let mut scripts = project.scripts(Origin::Service(&container.service));
            scripts.push(FILES);
            self.probe(&container.service, &scripts, &mut view, |script| {
                container.shell(script)
            })?;
        }
        self.probe("the host", &project.scripts(Origin::Host), &mut view, |script| {
            self.cluster.node(1).exec(&["sh", "-c", script])
        })?;
        // Each of three nodes must respond as Compose's only host does.
        for node in self.cluster.nodes.iter().cycle().take(3) {
            self.probe(
                "the client",
                &project.scripts(Origin::Client),
                &mut view,
                |script| {
                    let script = format!("NODE={}\n{script}", node.address());
                    let mut output = self.cluster.client.exec(&["sh", "-c", &script])?;
                    output.stdout = output.stdout.replace(&node.address().to_string(), "NODE");
                    Ok(output)
                },
            )?;
        }
        for (place, _) in project.probes {
            if let (Tool::Compose, Origin::Service(service)) = (self.tool, place) {
                let has_run = view.contains_key(&format!("{service}: {FILES}"));
                ensure!(has_run, "{service} has probes, but does not run under Compose");
            }
        }
        let log = self.cluster.logs().join(format!("{}-view.log", project.name));
        fs::write(log, format!("{view:#?}"))?;
        Ok(view)
    }

    /// Runs the scripts in one shell, and adds their outputs to `view`.
    fn probe(
        &self,
        place: &str,
        scripts: &[&str],
        view: &mut View,
        shell: impl Fn(&str) -> Result<Output>,
    ) -> Result<()> {
        if scripts.is_empty() {
            return Ok(());
        }
        let joined = scripts.join(&format!("\necho '{SEPARATOR}'\n"));
        let output = shell(&format!("{FUNCTIONS}\n{joined}\ntrue"))?;
        // A probe that fails on both sides would compare nothing.
        ensure!(self.tool == Tool::Skep || output.stderr.is_empty(), "{output}");
        for (script, text) in scripts.iter().zip(output.ok()?.split(SEPARATOR)) {
            let outputs = view.entry(format!("{place}: {script}")).or_default();
            outputs.push(text.trim().to_string());
            outputs.sort();
        }
        Ok(())
    }
}

/// Returns the Compose file that the project's own file overrides. A new `version` changes every service.
fn defaults(project: &Project, version: u32) -> String {
    let services = project.services().map(|key| {
        let service = json!({
            "image": "parity",
            "environment": {"SERVICE": key, "VERSION": version.to_string()},
            "labels": {"parity.project": project.name, "parity.service": key},
        });
        (key.to_string(), service)
    });
    json!({"services": Map::from_iter(services)}).to_string()
}

/// Writes a file under the node's [`ROOT`], and returns its path for this process.
fn write(node: &Node, path: &str, text: &str) -> Result<PathBuf> {
    let path = PathBuf::from(format!("/proc/{}/root{ROOT}/{path}", node.space()?.init().pid));
    fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
    fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    Ok(path)
}

/// Creates the image `parity`, and `parity-volume`, which also has `VOLUME /data`.
fn create_images(node: &Node) -> Result<()> {
    let run = ["run", "--name", "parity", "--network", "none", "busybox"];
    node.engine(&[&run[..], &["sh", "-ec", include_str!("image.sh")]].concat())?
        .ok()?;
    let commit = ["commit", "--change", r#"CMD ["server"]"#];
    for rest in [
        &["parity", "parity"][..],
        &["--change", "VOLUME /data", "parity", "parity-volume"],
    ] {
        node.engine(&[&commit[..], rest].concat())?.ok()?;
    }
    node.engine(&["rm", "parity"])?.ok().map(drop)
}
