//! Recovers the tutorial's swarm with the commands in docs/guides/disaster-recovery.md and
//! docs/guides/swarm-backup.md. The site must return at its floating IP, although no lost node is removed.

use anyhow::{Context, Result, ensure};
use skep_tests::health::{Repair, check_fault_among_others};
use skep_tests::suite::{Test, slow};
use skep_tests::{Machine, Machines, swarm, until};

use super::DEFAULT_TIMEOUT;
use super::getting_started::{run, wait_for_site};

pub const TESTS: &[Test<Machines>] = &[
    slow(
        "the_site_returns_after_a_lost_quorum",
        the_site_returns_after_a_lost_quorum,
    )
    .after("getting_started_works"),
    slow(
        "the_site_returns_after_a_restore",
        the_site_returns_after_a_restore,
    )
    // That test leaves the first machine as the only manager, which can leave without an error.
    .after("the_site_returns_after_a_lost_quorum")
    .destructive(),
];

const RECOVERY: &str = include_str!("../../../docs/guides/disaster-recovery.md");
const BACKUP: &str = include_str!("../../../docs/guides/swarm-backup.md");

fn the_site_returns_after_a_lost_quorum(machines: &Machines) -> Result<()> {
    let survivor = machines.machine(1);
    lose_all_but_the_first(machines)?;
    let commands = first_block(RECOVERY, "## Quorum is lost\n")?;
    let recover = || run(survivor, commands).map(drop);
    check_fault_among_others(survivor, "the swarm has no leader", Repair::By(&recover))?;
    wait_for_site(machines)?;

    // The lost managers return as workers.
    machines.all[1..].iter().try_for_each(Machine::start)?;
    swarm::wait_for_nodes(survivor, 3, DEFAULT_TIMEOUT)?;
    wait_for_site(machines)
}

fn the_site_returns_after_a_restore(machines: &Machines) -> Result<()> {
    let host = machines.machine(1);
    run(host, first_block(BACKUP, "## Back up to a file\n")?)?;
    run(host, "skep backup --show-key >key")?;
    lose_all_but_the_first(machines)?;
    // The host forgets the swarm, and stands in for a new host.
    run(host, "docker swarm leave --force")?;
    run(host, &format!("{} <key", first_block(BACKUP, "## Restore\n")?))?;
    wait_for_site(machines)
}

/// Cuts the power of the other machines, and waits until the first one knows of no active node.
fn lose_all_but_the_first(machines: &Machines) -> Result<()> {
    machines.all[1..].iter().try_for_each(Machine::cut_power)?;
    until("a floating IP without an active node", DEFAULT_TIMEOUT, || {
        let table = run(machines.machine(1), "skep floating-ip ls")?;
        ensure!(table.contains("nobody"), "{table}");
        Ok(Some(()))
    })
    .map(drop)
}

/// Returns the contents of the first shell block after a heading.
fn first_block<'a>(page: &'a str, heading: &str) -> Result<&'a str> {
    let find = || {
        let (_, section) = page.split_once(heading)?;
        let (_, rest) = section.split_once("```sh")?;
        rest.split_once("```").map(|(block, _)| block.trim())
    };
    find().with_context(|| format!("no command follows {heading:?}"))
}
