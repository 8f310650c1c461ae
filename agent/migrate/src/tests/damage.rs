//! Tests the migration with wrong keys, rotated keys, damaged files, and changes that were never committed.

use super::*;
use crate::core::decrypt::KeyError;
use crate::core::swarmkit_store::Kind;

fn secrets(store: &Store) -> usize {
    store
        .objects
        .keys()
        .filter(|(kind, _)| *kind == Kind::Secret)
        .count()
}

#[test]
fn a_locked_manager_needs_its_unlock_key() {
    let [files, other] = ENGINES.map(|engine| Recording::new(engine, "two-locked"));
    let refusal = |key: Option<&str>| Store::read(&files.files(), key, UnconfirmedPolicy::Skip).err();
    assert_eq!(refusal(None), Some(KeyError::Locked.into()));
    assert_eq!(
        refusal(Some("SWMKEY-1-short")),
        Some(KeyError::InvalidUnlockKey.into())
    );
    assert_eq!(
        refusal(other.unlock_key().as_deref()),
        Some(KeyError::WrongUnlockKey.into())
    );
}

/// `recorded/fips.py` has sealed these files with another implementation of Fernet.
#[test]
fn a_swarm_in_fips_mode_gives_the_same_objects() {
    let [fips, usual, other] =
        ["fips", "debian-12", "debian-13"].map(|engine| Recording::new(engine, "two-locked"));
    let store = fips.open(&fips.files()).unwrap();
    let expected = usual.open(&usual.files()).unwrap();
    assert!(store.objects == expected.objects);
    assert_eq!(store.warnings, expected.warnings);
    assert_eq!(
        other.open(&fips.files()).err(),
        Some(KeyError::WrongUnlockKey.into())
    );
}

#[test]
fn records_may_be_sealed_with_the_pending_key() {
    let recording = Recording::new("debian-12", "three");
    let other = Recording::new("debian-13", "three");
    let mut files = recording.files();
    let pending = String::from_utf8(files.key_file)
        .unwrap()
        .replace("raft-dek:", "raft-dek-pending:");
    files.key_file = other.files().key_file;
    let refusal = recording.open(&files).err().unwrap().to_string();
    assert!(
        refusal.contains("does not open with the key in swarm-node.key"),
        "{refusal}"
    );
    files.key_file.extend(pending.bytes());
    assert!(recording.open(&files).unwrap().objects == recording.open(&recording.files()).unwrap().objects);
}

#[test]
fn uncommitted_change_is_reported_and_applied_only_on_request() {
    for engine in ENGINES {
        let files = Recording::new(engine, "three-without-quorum").files();
        for (rule, count) in [(UnconfirmedPolicy::Skip, 2), (UnconfirmedPolicy::Apply, 3)] {
            let store = Store::read(&files, None, rule).unwrap();
            assert_eq!(secrets(&store), count);
            assert_eq!(store.warnings.len(), 1, "{:?}", store.warnings);
            assert!(store.warnings[0].starts_with("secret unconfirmed: this manager does not know whether"));
        }
    }
}

#[test]
fn torn_tail_loses_only_last_record() {
    let recording = Recording::new("debian-12", "one");
    let mut files = recording.files();
    let intact = recording.open(&files).unwrap();
    let log = &mut files.logs[0].bytes;
    let end = log.iter().rposition(|byte| *byte != 0).unwrap();
    log[end - 1..].fill(0);
    let torn = recording.open(&files).unwrap();
    assert!(torn.objects.keys().eq(intact.objects.keys()));
    assert!(
        torn.warnings[0].contains("is damaged or cut off at byte"),
        "{:?}",
        torn.warnings
    );
}

#[test]
fn snapshot_loads_without_wal() {
    let recording = Recording::new("debian-12", "two-locked");
    let mut files = recording.files();
    files.logs.clear();
    let store = recording.open(&files).unwrap();
    assert!(store.warnings[0].contains("no log"), "{:?}", store.warnings);
    assert!(
        migrate_on(&OldSwarm::read(&store), "host1")
            .backup
            .state
            .service_named("db")
            .is_some()
    );
}

/// A fixed series of numbers, so that a failure can be repeated.
struct SeededRng(u64);

impl SeededRng {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6364136223846793005)
            .wrapping_add(1442695040888963407);
        (self.0 >> 33) as usize % limit
    }

    fn damage(&mut self, bytes: &mut Vec<u8>) {
        let at = self.below(bytes.len());
        let end = bytes.len().min(at + 1 + self.below(512));
        match self.below(5) {
            0 => bytes[at] ^= 1 << self.below(8),
            1 => bytes.truncate(at),
            2 => bytes[at..end].fill(0),
            3 => bytes[at..end].fill(0xff),
            _ => drop(bytes.drain(at..end)),
        }
    }
}

#[test]
fn corrupt_files_yield_error_warning_or_same_state() {
    let mut refused = 0;
    let mut doubted = 0;
    for (number, recording) in Recording::all()
        .chain([Recording::new("fips", "two-locked")])
        .enumerate()
    {
        let files = recording.files();
        let mut dice = SeededRng(number as u64);
        let intact = recording.open(&files).unwrap();
        for round in 0..25 {
            let mut files = files.clone();
            let others = files
                .logs
                .iter_mut()
                .chain(&mut files.snapshots)
                .map(|file| &mut file.bytes);
            let mut all: Vec<&mut Vec<u8>> = others.chain([&mut files.key_file]).collect();
            let chosen = dice.below(all.len());
            dice.damage(all[chosen]);
            let Ok(store) = recording.open(&files) else {
                refused += 1;
                continue;
            };
            let is_same = store.objects == intact.objects;
            assert!(
                is_same || !store.warnings.is_empty(),
                "{recording:?}, round {round}"
            );
            doubted += usize::from(!is_same);
            let old = OldSwarm::read(&store);
            crate::core::plan_output::render(&old, &migrate_on(&old, "host1"));
        }
    }
    assert!(
        refused > 20 && doubted > 20,
        "{refused} refused, {doubted} doubted"
    );
}

/// Checksums and encryption keep damaged data from the object decoders. A newer Engine could still write
/// anything.
#[test]
fn corrupt_objects_do_not_panic() {
    let recording = Recording::new("debian-13", "three");
    let intact = recording.open(&recording.files()).unwrap();
    let mut dice = SeededRng(0);
    let mut losses = 0;
    for _ in 0..100 {
        let mut store = Store::default();
        store.objects = intact.objects.clone();
        for object in store.objects.values_mut() {
            if dice.below(4) == 0 {
                dice.damage(object);
            }
        }
        let old = OldSwarm::read(&store);
        if let Ok(translated) = translate(&old, &start(&old, "host1")) {
            losses += usize::from(translated.notes.left_behind.len() > 1);
        }
    }
    assert!(losses > 20, "{losses}");
}
