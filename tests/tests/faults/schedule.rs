//! Makes the schedule of a seed: the size of the cluster, and waves of overlapping faults. `inject.rs`
//! carries the faults out.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use skep_sim::SeededRng;

const WAVES: usize = 4;
/// The faults of a wave begin within this time, so that most of them overlap.
const SPREAD_MS: usize = 6000;
const HOUR_S: i64 = 3600;
const YEAR_S: i64 = 366 * 24 * HOUR_S;

/// A node by its role at the start of a wave. Position 0 is the leader, the other managers follow, and the
/// workers come last.
pub type Position = usize;

pub struct Schedule {
    pub managers: usize,
    pub workers: usize,
    /// The cluster heals and is checked after each wave.
    pub waves: Vec<Vec<Fault>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    pub position: Position,
    /// From the start of the wave.
    pub at: Duration,
    /// The shortest time for which the fault lasts.
    pub length: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    KillAgent,
    /// Kills the agent, and again three times shortly after its start.
    CrashLoop,
    /// SIGTERM, as in an upgrade.
    StopAgent,
    PauseAgent,
    /// Stops all processes, but not the kernel.
    PauseNode,
    PowerCut,
    /// The second power cut comes shortly after the boot.
    TwoPowerCuts,
    /// Kills the node's task of the published service.
    KillTask,
    /// No packet passes between this node and the other nodes.
    Isolate,
    /// Packets from other nodes do not arrive.
    Deaf,
    /// Packets to other nodes do not arrive.
    Mute,
    /// Packets to one node do not arrive.
    CutTo(Position),
    /// Loses this percentage of the packets from and to other nodes.
    Loss(usize),
    FullDisk,
    /// Sets the clock ahead by these seconds.
    Clock(i64),
    HangEngine,
    RestartEngine,
    KillEngine,
}

impl Kind {
    /// The name without the parameter.
    pub fn name(self) -> String {
        let text = format!("{self:?}");
        text.split('(').next().unwrap_or_default().to_string()
    }

    /// Whether the fault keeps the agent from sending heartbeats, and leaves the node's packets alone.
    pub fn silences_agent(self) -> bool {
        use Kind::*;
        matches!(self, KillAgent | CrashLoop | StopAgent | PauseAgent | PauseNode)
    }

    pub fn drops_packets(self) -> bool {
        use Kind::*;
        matches!(
            self,
            PowerCut | TwoPowerCuts | Isolate | Deaf | Mute | CutTo(_) | Loss(_)
        )
    }

    /// What the fault needs for itself on its node. For example, a dead agent cannot be paused.
    fn needs(self) -> &'static [&'static str] {
        use Kind::*;
        match self {
            KillAgent | CrashLoop | StopAgent | PauseAgent => &["agent"],
            PauseNode | PowerCut | TwoPowerCuts => &["agent", "engine", "disk"],
            KillTask | HangEngine => &["engine"],
            // dockerd does not start on a full disk.
            RestartEngine | KillEngine => &["engine", "disk"],
            FullDisk => &["disk"],
            Isolate | Deaf | Mute | CutTo(_) | Loss(_) | Clock(_) => &[],
        }
    }

    fn random(rng: &mut SeededRng, other: Position) -> Kind {
        use Kind::*;
        let loss = Loss(*rng.pick(&[5, 20, 50]));
        let clock = Clock(*rng.pick(&[-YEAR_S, -HOUR_S, -20, 20, HOUR_S, YEAR_S]));
        let processes = [KillAgent, CrashLoop, StopAgent, PauseAgent, PauseNode, KillTask];
        let engine = [HangEngine, RestartEngine, KillEngine];
        let network = [Isolate, Deaf, Mute, CutTo(other), loss];
        let hardware = [PowerCut, PowerCut, TwoPowerCuts, FullDisk, FullDisk, clock];
        *rng.pick(&[&processes[..], &engine, &network, &hardware].concat())
    }
}

impl Fault {
    pub fn new(kind: Kind, position: Position, at_ms: usize, length_ms: usize) -> Fault {
        Fault {
            kind,
            position,
            at: Duration::from_millis(at_ms as u64),
            length: Duration::from_millis(length_ms as u64),
        }
    }

    /// The node of the fault, and the other end of a cut.
    pub fn positions(&self) -> Vec<Position> {
        match self.kind {
            Kind::CutTo(other) => vec![self.position, other],
            _ => vec![self.position],
        }
    }

    /// Whether one of the two faults would keep the other from having its effect.
    fn conflicts_with(&self, other: &Fault) -> bool {
        let kinds = [self.kind, other.kind];
        let meet = self
            .positions()
            .iter()
            .any(|position| other.positions().contains(position));
        let need_the_same = self
            .kind
            .needs()
            .iter()
            .any(|part| other.kind.needs().contains(part));
        meet && kinds.iter().all(|kind| kind.drops_packets())
            || self.position == other.position && need_the_same
            // Most clocks must be right, see docs/contributing/decisions.md.
            || kinds.iter().all(|kind| matches!(kind, Kind::Clock(_)))
    }
}

/// Whether more than half of the managers work and reach each other during the entire wave.
pub fn spares_a_majority(wave: &[Fault], managers: usize) -> bool {
    let is_disruptive = |kind: Kind| kind.silences_agent() || kind.drops_packets() || kind == Kind::FullDisk;
    let disruptive = wave
        .iter()
        .filter(|fault| fault.position < managers && is_disruptive(fault.kind));
    let disrupted: BTreeSet<Position> = disruptive.map(|fault| fault.position).collect();
    2 * disrupted.len() < managers
}

impl Schedule {
    /// Seed 0 is the short script that CI runs.
    pub fn from_seed(seed: u64) -> Schedule {
        if seed == 0 {
            let wave = vec![
                Fault::new(Kind::Clock(HOUR_S), 1, 0, 2000),
                Fault::new(Kind::HangEngine, 2, 0, 3000),
                Fault::new(Kind::PowerCut, 0, 500, 1000),
            ];
            return Schedule {
                managers: 3,
                workers: 0,
                waves: vec![wave],
            };
        }
        let mut rng = SeededRng::new(seed);
        let (managers, workers) = *rng.pick(&[(1, 2), (3, 1), (3, 1), (3, 1), (5, 0)]);
        let waves = (0..WAVES).map(|_| wave(&mut rng, managers, managers + workers));
        Schedule {
            managers,
            workers,
            waves: waves.collect(),
        }
    }
}

fn wave(rng: &mut SeededRng, managers: usize, nodes: usize) -> Vec<Fault> {
    let mut wave = Vec::<Fault>::new();
    let count = 3 + rng.below(3);
    // Such a wave must break no connection and no request at all.
    let is_gentle = rng.one_in(3);
    while wave.len() < count {
        let position = if rng.one_in(4) { 0 } else { rng.below(nodes) };
        let other = (position + 1 + rng.below(nodes - 1)) % nodes;
        let kind = Kind::random(rng, other);
        // Shorter than an election, longer than an election, or long enough for the node to count as down.
        let (least_ms, more_ms) = *rng.pick(&[(200, 1500), (2000, 4000), (2000, 4000), (16_000, 6000)]);
        let at_ms = rng.below(SPREAD_MS);
        let length_ms = least_ms + rng.below(more_ms);
        let is_long_silence = kind.silences_agent() && length_ms > 4000;
        if is_gentle && (kind.drops_packets() || kind == Kind::KillTask || is_long_silence) {
            continue;
        }
        // Only a fault of all managers at once shows whether they have stored what they acknowledged.
        let can_hit_all = matches!(kind, Kind::PowerCut | Kind::KillAgent | Kind::FullDisk);
        let targets = match can_hit_all && rng.one_in(4) {
            true => 0..managers,
            false => position..position + 1,
        };
        let new: Vec<Fault> = targets
            .map(|position| Fault::new(kind, position, at_ms, length_ms))
            .collect();
        if !new
            .iter()
            .any(|new| wave.iter().any(|old| old.conflicts_with(new)))
        {
            wave.extend(new);
        }
    }
    wave.sort_by_key(|fault| fault.at);
    wave
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.at.as_secs_f64();
        let length = self.length.as_secs_f64();
        write!(
            f,
            "at {at:.1} s for {length:.1} s: {:?} on place {}",
            self.kind, self.position
        )
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Schedule {
            managers, workers, ..
        } = self;
        write!(
            f,
            "managers: {managers}, workers: {workers}; place 0 is the leader"
        )?;
        for (index, wave) in self.waves.iter().enumerate() {
            write!(f, "\n  wave {}", index + 1)?;
            wave.iter().try_for_each(|fault| write!(f, "\n    {fault}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_seeds_cover_all_fault_kinds_and_a_full_power_cut() {
        let waves: Vec<Vec<Fault>> = (1..20).flat_map(|seed| Schedule::from_seed(seed).waves).collect();
        let kinds: BTreeSet<String> = waves.iter().flatten().map(|fault| fault.kind.name()).collect();
        assert_eq!(kinds.len(), 18, "{kinds:?}");
        let cuts = |wave: &Vec<Fault>| wave.iter().filter(|fault| fault.kind == Kind::PowerCut).count();
        assert!(waves.iter().any(|wave| cuts(wave) >= 3));
    }

    #[test]
    fn only_disruptive_faults_count_against_quorum() {
        let spares = |faults: [(Kind, Position); 2]| {
            spares_a_majority(
                &faults.map(|(kind, position)| Fault::new(kind, position, 0, 0)),
                3,
            )
        };
        assert!(spares([(Kind::Deaf, 0), (Kind::KillAgent, 0)]));
        assert!(spares([(Kind::CutTo(1), 0), (Kind::HangEngine, 2)]));
        assert!(spares([(Kind::PowerCut, 0), (Kind::PowerCut, 3)]));
        assert!(!spares([(Kind::PowerCut, 0), (Kind::FullDisk, 1)]));
    }
}
