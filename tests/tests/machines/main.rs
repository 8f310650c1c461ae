//! Tests on three real Debian machines with systemd, apt and plain `docker`. The tests follow the manuals and
//! run in order. First, a host moves from Docker Swarm to Skep (`migrate_by_hand.rs`). Then a swarm goes
//! through restarts, upgrades and power cuts (`operations.rs`). Finally, Skep is removed
//! (`migrate_by_hand.rs` again). `skep migrate run` is tested at the same time, on a fourth machine
//! (`migrate_single_host.rs`) and on three more (`migrate_multi_host.rs`). When the fourth machine is done,
//! three new ones follow the tutorial (`getting_started.rs`) and the guides for disasters (`recovery.rs`).
//! Single machines then test an interrupted upgrade (`unpacked_package.rs`), stops of Docker (`docker_stop.rs`),
//! its restarts on old and new Engines (`live_restore.rs`),
//! restarts of the agent (`agent_restart.rs`), and installations with unusual settings (`installation.rs`, `cargo_install.rs`).
//! `maintenance.rs` then compares routine maintenance with Docker Swarm. Last, three machines migrate many stacks
//! with volumes (`migrate_volume_setups.rs`).
//! In a virtual machine, two machines migrate with Docker's routing mesh and an encrypted network
//! (`migrate_routing_mesh.rs`).
//!
//! `cargo xtask test machines` builds two packages. One is this version. The other is the same program
//! labelled as the next version, and supports the test-only feature level (`feature_level::TEST_ONLY`).
//! `SKEP_PACKAGE_BASELINE` names the baseline's package, with which `baseline_upgrade.rs` runs last.

mod abilities;
mod agent_restart;
mod apt_repository;
mod baseline_upgrade;
mod boot_rules;
mod cargo_install;
mod docker_stop;
mod firewall;
mod getting_started;
mod installation;
mod inventory;
mod live_restore;
mod maintenance;
mod migrate_by_hand;
mod migrate_multi_host;
mod migrate_routing_mesh;
mod migrate_single_host;
mod migrate_volume_setups;
mod operations;
mod recovery;
mod unpacked_package;
mod vagrant;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use skep_tests::machines::{Machine, Machines};
use skep_tests::suite::{self, Test};
use skep_tests::volume_setups;

use inventory::Inventory;

/// The timeout for anything whose speed is not under test.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(90);
/// Deletes all that no running container uses, except containers with the label `plain`. Works in the middle
/// of a migration.
const PRUNE: &str = "[ ! -e /etc/systemd/system/docker.socket.d/skep.conf ] || export DOCKER_HOST=unix:///run/docker-engine/docker.sock
docker container prune --force --filter label!=plain; docker volume prune --force; docker image prune --all --force";
/// The memory of the third machine.
const SMALL_MEMORY: u64 = 1 << 30;

/// The machines, and what the tests install on them.
struct Fixture {
    machines: Machines,
    /// What a machine had before Skep was installed.
    bare: Mutex<Option<Inventory>>,
}

impl Fixture {
    fn machine(&self, number: usize) -> &Machine {
        self.machines.machine(number)
    }
}

fn main() -> ExitCode {
    // `cargo xtask vm --target machines` sets this variable, on a kernel with IPVS.
    if std::env::var_os("SKEP_DOCKERS_MESH").is_some() {
        return migrate_routing_mesh::run();
    }
    let main_suite = suite::all([
        run_main_suite(),
        suite::run(|| boot(&[0; volume_setups::NODES]), migrate_volume_setups::TESTS),
    ]);
    let Some(package) = std::env::var_os("SKEP_PACKAGE_BASELINE") else {
        println!(
            "no upgrade from the baseline is tested: that needs the slow tests, and a clone with its history"
        );
        return main_suite;
    };
    let upgrade = suite::run(
        move || baseline_upgrade::build_fixture(boot(&[0; 3])?, package.as_ref()),
        baseline_upgrade::TESTS,
    );
    suite::all([main_suite, upgrade])
}

fn run_main_suite() -> ExitCode {
    let main_suite: Vec<Test<Fixture>> =
        [migrate_by_hand::TO_SKEP, operations::TESTS, migrate_by_hand::BACK].concat();
    std::thread::scope(|scope| {
        let beside = scope.spawn(|| {
            suite::all([
                suite::run(|| boot(&[0]), migrate_single_host::TESTS),
                suite::run(
                    getting_started::build_fixture,
                    &[getting_started::TESTS, recovery::TESTS].concat(),
                ),
                suite::run(|| boot(&[0]), unpacked_package::TESTS),
                suite::run(|| docker_stop::build_fixture(boot(&[0])?), docker_stop::TESTS),
                suite::run(|| agent_restart::build_fixture(boot(&[0])?), agent_restart::TESTS),
                suite::run(|| boot(&[0]), boot_rules::TESTS),
                suite::run(|| boot(&[0]), installation::TESTS),
                suite::run(|| boot(&[0]), cargo_install::TESTS),
                suite::run_without_fixture(maintenance::TESTS),
            ])
        });
        let hosts = scope.spawn(|| {
            suite::run(
                || migrate_multi_host::Swarm::make(boot(&[0; 3])?),
                &migrate_multi_host::tests(),
            )
        });
        let main_suite = suite::all([
            suite::run(build, &main_suite),
            suite::run(|| boot(&[0]), live_restore::TESTS),
        ]);
        match (beside.join(), hosts.join()) {
            (Ok(one), Ok(three)) if [one, three] == [ExitCode::SUCCESS; 2] => main_suite,
            _ => ExitCode::FAILURE,
        }
    })
}

fn build() -> Result<Fixture> {
    let machines = boot(&[0, 0, SMALL_MEMORY])?;
    println!("three machines in {:.1?}", machines.built_in);
    Ok(Fixture {
        machines,
        bare: Mutex::new(None),
    })
}

/// Boots machines as [`Machines::boot`] does, and copies both packages to them.
fn boot(memory: &[u64]) -> Result<Machines> {
    let package_next = package("SKEP_PACKAGE_NEXT")?;
    let package = package("SKEP_PACKAGE")?;
    let machines = boot_bare(memory)?;
    machines.on_all(|machine| {
        machine.put(&package, "/root/skep.deb")?;
        machine.put(&package_next, "/root/skep-next.deb")
    })?;
    Ok(machines)
}

fn boot_bare(memory: &[u64]) -> Result<Machines> {
    /// The first boot makes the files that all machines share.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _guard = ONE_AT_A_TIME.lock();
    Machines::boot(memory)
}

/// Returns the path in this environment variable.
fn package(variable: &str) -> Result<PathBuf> {
    let path = std::env::var_os(variable).with_context(|| format!("{variable} names no package"))?;
    Ok(PathBuf::from(path))
}

/// Installs a package as a user does. Returns the output of apt and the package.
fn install(machine: &Machine, package: &str) -> Result<String> {
    let output = machine.run(&["apt-get", "install", "--yes", "--allow-downgrades", package])?;
    output.ok().with_context(|| format!("install {package}"))
}
