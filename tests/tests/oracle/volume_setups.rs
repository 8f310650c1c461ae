//! Deploys, extends, updates and redeploys ordinary stacks with volumes (`tests/src/volume_setups/table.rs`).
//! Skep must run all that Swarm runs, keep them with their data, and be healthy. The table lists the exceptions.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use skep_tests::health::{last_resort, wait_for_fault, wait_until_healthy};
use skep_tests::suite::{Test, slow};
use skep_tests::volume_setups::{NODES, Placement, SPLIT, Version, WAITING, ensure_pins_hold, label_nodes};
use skep_tests::{Cluster, Engine, Node, swarm};

use super::{build_images, concurrently};

pub const TESTS: &[Test<()>] = &[slow("ordinary_stacks_with_volumes_run_as_in_swarm", compare)];

/// Services of one stack that are created within this time are no duplicates.
const DEPLOYMENT_PERIOD: Duration = Duration::from_secs(61);
const FIRST: Version = Version {
    image: "busybox:latest",
    has_late_services: false,
};
const EXTENDED: Version = Version {
    has_late_services: true,
    ..FIRST
};
const UPDATED: Version = Version {
    image: "busybox:next",
    ..EXTENDED
};

struct Side {
    cluster: Cluster,
    is_skep: bool,
    /// The result of the last check.
    placement: Placement,
}

fn compare(_: &()) -> Result<()> {
    build_images()?;
    concurrently(
        || Side::build("setupsa", false)?.run(),
        || Side::build("setupsb", true)?.run(),
    )
    .map(drop)
}

impl Side {
    fn build(label: &str, is_skep: bool) -> Result<Side> {
        let builder = Cluster::builder(label).nodes(NODES).engine(Engine::System);
        let builder = if is_skep { builder } else { builder.without_agent() };
        let cluster = builder.build()?;
        swarm::form_with_managers(&cluster, 1)?;
        label_nodes(cluster.node(1))?;
        for node in &cluster.nodes {
            node.docker_ok(&["tag", FIRST.image, UPDATED.image])?;
        }
        Ok(Side {
            cluster,
            is_skep,
            placement: Placement::new(),
        })
    }

    fn manager(&self) -> &Node {
        self.cluster.node(1)
    }

    fn run(mut self) -> Result<()> {
        self.deploy(FIRST)?;
        let deployed = Instant::now();
        if self.is_skep {
            self.confirm_split()?;
        }
        self.check(FIRST).context("the first deployment")?;

        std::thread::sleep(DEPLOYMENT_PERIOD.saturating_sub(deployed.elapsed()));
        self.deploy(EXTENDED)?;
        if self.is_skep {
            self.release_duplicates()?;
        }
        self.check(EXTENDED).context("with the later services")?;

        self.deploy(UPDATED)?;
        self.check(UPDATED).context("the update")?;

        let services = self.placement.keys().map(String::as_str);
        self.manager()
            .docker_ok(&Vec::from_iter(["service", "rm"].into_iter().chain(services)))?;
        self.deploy(EXTENDED)?;
        self.check(EXTENDED).context("after a removal")
    }

    fn deploy(&self, version: Version) -> Result<()> {
        version.deploy(self.manager(), |name, content| {
            let path = self.cluster.logs().join(name);
            fs::write(&path, content)?;
            Ok(path.display().to_string())
        })
    }

    fn check(&mut self, version: Version) -> Result<()> {
        let placement = version.wait(self.manager(), &[])?;
        if self.is_skep {
            ensure_pins_hold(&self.placement, &placement)?;
            wait_until_healthy(self.manager())?;
        }
        self.placement = placement;
        Ok(())
    }

    fn confirm_split(&self) -> Result<()> {
        FIRST.wait(self.manager(), &[])?;
        let text = format!("see different files in volume {SPLIT}");
        wait_for_fault(self.manager(), &text)?;
        let command = last_resort(self.manager(), &text)?;
        let arguments = Vec::from_iter(command.split(' ').skip(1).chain(["--yes"]));
        self.manager().skep(&arguments).map(drop)
    }

    fn release_duplicates(&self) -> Result<()> {
        let placement = EXTENDED.wait(self.manager(), &WAITING)?;
        let [blue, green] = ["colors2_blue", "colors2_green"].map(|name| &placement[name]);
        ensure!(blue == green, "blue runs on {blue:?}, and green on {green:?}");
        for service in WAITING {
            wait_for_fault(self.manager(), &format!("service {service} is a duplicate"))?;
            let labels = "--label-add skep.volume.shared=true --label-add skep.volume.shared.keep=true";
            let update = format!("service update --detach {labels} {service}");
            self.manager().docker_ok(&Vec::from_iter(update.split(' ')))?;
        }
        Ok(())
    }
}
