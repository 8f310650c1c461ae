//! The checks of the encrypted network: its traffic passes between the machines, never in clear text, and
//! Swarm's IPsec entries go when their machine leaves Swarm.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use skep_tests::client::replies;
use skep_tests::machines::{Machine, Machines};
use skep_tests::sniffer::Sniffer;
use skep_tests::wait::every;

use super::APP_CONTAINERS;
use crate::DEFAULT_TIMEOUT;

/// The payload of `skep-testbox udp`. Unlike a request over TCP, it is sent even if the receiver drops
/// clear text.
const MARKER: &str = "who are you?";
/// Prints the last replies that the machine's task of `peer` has got.
const LAST_REPLIES: &str =
    "docker logs --tail 4 $(docker ps --quiet --filter label=com.docker.swarm.service.name=web_peer)";
/// Prints the IPsec entries without their counters, and the rules for VXLAN that Skep does not own.
const LIST: &str = r"ip -oneline xfrm policy; ip -oneline xfrm state list nokeys | cut -d '\' -f 1,2
iptables-save | grep -E '^-A (INPUT|OUTPUT) .*--dport 4789' || true";
/// All entries of the administrator contain this address.
const OWN_PEER: &str = "198.51.100.1";
/// Swarm's request id, which is also its mark.
const SWARM_ID: u32 = 0xd0_c4e3;
/// The address and the VXLAN id of the entries that an earlier dockerd has left behind.
const STALE_PEER: &str = "198.51.100.2";
const STALE_NETWORK: &str = "0x777700";

/// Counts the frames on the switch that show a datagram of the encrypted network.
pub struct Capture(Sniffer);

impl Capture {
    pub fn start(machines: &Machines) -> Result<Self> {
        machines.capture(MARKER).map(Self)
    }

    pub fn finish(self, during: &str) -> Result<()> {
        let stats = self.0.stop()?;
        println!("    during {during}: {stats:?}");
        ensure!(stats.readable == 0, "clear text during {during}");
        Ok(())
    }
}

/// Checks that a [`Capture`] fails if the same datagram passes between the machines without encryption.
pub fn check_capture(machines: &Machines) -> Result<()> {
    let capture = Capture::start(machines)?;
    // Port 9 has no server, because the datagram only has to pass the switch.
    let send = format!(
        "docker run --rm --network host skep-test skep-testbox udp {}:9",
        machines.machine(2).address()
    );
    machines.machine(1).sh(&send)?;
    let stats = capture.0.stop()?;
    ensure!(stats.readable > 0, "the capture misses clear text: {stats:?}");
    Ok(())
}

/// Waits until each task of `peer` gets its replies through the virtual IP, and some come from another
/// machine.
pub fn wait_for_traffic(machines: &Machines) -> Result<()> {
    let has_remote_reply = |machine: &Machine| {
        let local = machine.sh(APP_CONTAINERS)?;
        let replies = replies(&machine.run(&["sh", "-ec", LAST_REPLIES])?)?;
        let servers = skep_tests::client::count_by_host(&replies)?;
        ensure!(!servers.is_empty(), "no reply yet");
        Ok(servers.keys().any(|server| !local.contains(server)))
    };
    let probe = || Ok(machines.on_all(has_remote_reply)?.contains(&true).then_some(()));
    every(
        Duration::from_secs(1),
        "encrypted traffic",
        DEFAULT_TIMEOUT,
        probe,
    )
    .map(drop)
}

/// The IPsec entries and rules that the test has added to each machine.
pub struct HostEntries(Vec<Planted>);

struct Planted {
    administrator: BTreeSet<String>,
    /// Entries of Swarm that dockerd does not know. dockerd removes its own in a drain, unless it exits first.
    stale: BTreeSet<String>,
}

impl HostEntries {
    /// The encrypted network must be in use, because the stale rules are copies of Swarm's own.
    pub fn plant(machines: &Machines) -> Result<Self> {
        let plant = |machine: &Machine| {
            let before = list(machine)?;
            println!("    Swarm's entries on {}: {before:#?}", machine.name());
            machine.sh(&format!(
                r#"iptables-save | grep -E '^(\*|COMMIT|-A .*--u32)' | sed 's/=0x[0-9a-f]*"/={STALE_NETWORK}"/' >/root/rules
                iptables-restore --noflush /root/rules
                iptables -I INPUT -s {OWN_PEER} -p udp --dport 4789 -m policy --dir in --pol none -j DROP
                iptables -t mangle -A OUTPUT -d {OWN_PEER} -p udp --dport 4789 -j MARK --set-mark 7
                {}
                {}"#,
                add_ipsec(machine, OWN_PEER, 7),
                add_ipsec(machine, STALE_PEER, SWARM_ID),
            ))?;
            let added = &list(machine)? - &before;
            let added = added.into_iter().filter(|line| {
                [OWN_PEER, STALE_PEER, STALE_NETWORK]
                    .iter()
                    .any(|text| line.contains(text))
            });
            let (administrator, stale): (BTreeSet<_>, BTreeSet<_>) =
                added.partition(|line| line.contains(OWN_PEER));
            // Each set has a policy, a state and at least two rules.
            ensure!(
                administrator.len() == 4 && stale.len() >= 4,
                "{administrator:#?} {stale:#?}"
            );
            Ok(Planted { administrator, stale })
        };
        machines.on_all(plant).map(Self)
    }

    /// A machine keeps all entries while it is in Docker Swarm.
    pub fn check_in_docker(&self, machine: &Machine) -> Result<()> {
        let planted = self.on(machine);
        let missing = &(&planted.administrator | &planted.stale) - &list(machine)?;
        ensure!(missing.is_empty(), "{} has lost {missing:#?}", machine.name());
        Ok(())
    }

    /// In Skep, a machine has only the administrator's entries, and uses the fast path.
    pub fn check_in_skep(&self, machine: &Machine) -> Result<()> {
        let entries = list(machine)?;
        ensure!(
            entries == self.on(machine).administrator,
            "{} has {entries:#?}",
            machine.name()
        );
        let log = machine.sh("journalctl --unit skep --output cat --no-pager")?;
        ensure!(!log.contains("the fast path is off"), "{log}");
        Ok(())
    }

    pub fn check_after_undo(&self, machine: &Machine) -> Result<()> {
        let entries = list(machine)?;
        let has_swarms = entries
            .iter()
            .any(|line| line.contains(&format!("reqid {SWARM_ID}")));
        ensure!(
            has_swarms && entries.is_superset(&self.on(machine).administrator),
            "{entries:#?}"
        );
        Ok(())
    }

    fn on(&self, machine: &Machine) -> &Planted {
        &self.0[machine.number() - 1]
    }
}

fn list(machine: &Machine) -> Result<BTreeSet<String>> {
    Ok(machine
        .sh(LIST)?
        .lines()
        .map(|line| line.trim().to_string())
        .collect())
}

/// The commands that add a policy and a state as Swarm does, with `id` as the mark and the request id.
fn add_ipsec(machine: &Machine, peer: &str, id: u32) -> String {
    let hosts = format!("src {} dst {peer}", machine.address());
    let state = format!("{hosts} proto esp spi {id} reqid {id} mode transport");
    format!(
        "ip xfrm policy add {hosts} proto 17 dport 4789 dir out mark {id} mask 0xffffffff tmpl {state}
        ip xfrm state add {state} aead 'rfc4106(gcm(aes))' 0x{} 64",
        "5a".repeat(20)
    )
}
