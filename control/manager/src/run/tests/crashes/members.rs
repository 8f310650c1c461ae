//! Crashes a node at every write while it makes, joins or leaves a swarm, changes its role, or changes its
//! lock. The node must start again as what it was or what it became, or must say which command to repeat.

use skep_common::chain;
use skep_sim::{Crash, Image, SeededRng, search};

use super::*;
use crate::raft::store::{KEY_FILE, StoreOptions};
use crate::raft::store_encryption::Sealer;
use crate::run::membership_step::Step;

/// What a node is after a start.
#[derive(Clone, Copy, Debug, PartialEq)]
enum StartOutcome {
    Outside,
    /// The node asks the user to repeat the command.
    Interrupted,
    /// A manager that creates its store now, and resumes its join.
    Joining,
    Manager,
    /// The node's store is in the directory `before-new-cluster-...`, and the node will be told again that it
    /// is a worker.
    Retained,
    Worker,
}

use StartOutcome::*;

/// Starts from the files as the agent does. If the node is locked, the user tries each of the unlock keys.
async fn start_up(path: &Path, keys: &[Option<UnlockKey>]) -> Result<StartOutcome, RunError> {
    let (none, some): (Vec<_>, Vec<_>) = keys.iter().partition(|key| key.is_none());
    for key in none.into_iter().chain(some) {
        let (member_info, identity) = match load(path, key.as_ref()) {
            Ok(Some(found)) => found,
            Ok(None) => return Ok(Outside),
            Err(RunError::Locked) => continue,
            Err(RunError::Unfinished { step: Step::Leave }) => return Ok(Interrupted),
            Err(RunError::Unfinished { step }) => {
                return integrity::prepare(path, step).map(|()| Interrupted);
            }
            Err(error) => return Err(error),
        };
        if member_info.raft_id == 0 {
            return Ok(Worker);
        }
        let store_dir = files::raft_dir(path);
        let cluster_id = &identity.cluster_id;
        let node_id = &identity.node_id;
        for other in keys.iter().filter(|other| key.is_some() && *other != key) {
            let opened = Sealer::open(&store_dir.join(KEY_FILE), cluster_id, node_id, other.as_ref());
            assert!(opened.is_err(), "two unlock keys open the store after a start");
        }
        let must_exist = integrity::store_must_exist(path)?;
        let store = StoreOptions {
            must_exist,
            unlock: key.clone(),
            ..StoreOptions::new(feature_level::LATEST)
        };
        let is_kept =
            |kept: &std::path::PathBuf| skep_common::disk::exists(&files::raft_dir(kept).join(KEY_FILE));
        return match store
            .open(&store_dir, cluster_id, node_id, member_info.raft_id)
            .await
        {
            Ok(_) if must_exist => Ok(Manager),
            Ok(_) => Ok(Joining),
            Err(_) if list_retained(path).iter().any(is_kept) => Ok(Retained),
            Err(error) => Err(error.into()),
        };
    }
    Err(RunError::Locked)
}

struct Checker {
    disk: Arc<SimDisk>,
    chance: SeededRng,
    /// The steps that were checked already.
    checked: usize,
    points: u64,
}

impl Checker {
    fn new(seed: u64) -> Checker {
        Checker {
            disk: SimDisk::new(Image::default()),
            chance: SeededRng::new(seed),
            checked: 0,
            points: 0,
        }
    }

    /// Crashes at each step since the last call. After the last step, the node must be the last of `allowed`,
    /// and open with the last key.
    async fn check(
        &mut self,
        what: &str,
        allowed: &[StartOutcome],
        keys: &[Option<UnlockKey>],
    ) -> Result<(), String> {
        let end = self.disk.steps();
        for steps in self.checked..=end {
            let (crash, allowed, keys) = match steps == end {
                true => (
                    Crash::Dropped,
                    &allowed[allowed.len() - 1..],
                    &keys[keys.len() - 1..],
                ),
                false => (Crash::random(&mut self.chance), allowed, keys),
            };
            let left = SimDisk::new(self.disk.image_after(steps).after(crash, &mut self.chance));
            let found = start_up(left.root(), keys).await.map_err(|error| chain(&error));
            if !found.as_ref().is_ok_and(|found| allowed.contains(found)) {
                return Err(format!(
                    "{what}: {crash:?} after step {steps} of {end}: {found:?}"
                ));
            }
            self.points += 1;
        }
        self.checked = end;
        Ok(())
    }
}

async fn changes(seed: u64) -> Result<u64, String> {
    let mut one = Checker::new(seed);
    let mut two = Checker::new(!seed);
    let open = &[None];
    let first = init_on(&one.disk).await;
    one.check("init", &[Outside, Interrupted, Manager], open).await?;
    let second = join_on(&two.disk, &first).await;
    // An idle swarm would only use the CPU while the crashes are checked.
    first.stop().await;
    two.check("join", &[Outside, Interrupted, Joining, Manager], open)
        .await?;

    let path = two.disk.root().to_path_buf();
    let identity = second.identity.clone();
    let key = |byte| Some(UnlockKey::new([byte; 32]));
    for keys in [None, key(1), key(2), None].windows(2) {
        relock(&path, &identity, keys[0].as_ref(), keys[1].as_ref()).unwrap();
        two.check("change the lock", &[Manager], keys).await?;
    }
    demote(&path, Some(second), u64::MAX, None).await.unwrap();
    two.check("keep the store", &[Manager, Retained, Worker], open)
        .await?;
    restore_retained(&path).unwrap();
    two.check("take the store back", &[Worker, Manager], open).await?;
    demote(&path, None, 0, None).await.unwrap();
    two.check("demote", &[Manager, Worker], open).await?;
    let promoted = promote(
        &path,
        &identity,
        9,
        None,
        Roster::default(),
        Clock::default(),
        feature_level::LATEST,
    )
    .await;
    two.check("promote", &[Worker, Manager], open).await?;
    promoted.unwrap().stop().await;
    integrity::begin(&path, Step::Leave).unwrap();
    integrity::clear(&path).unwrap();
    two.check("leave", &[Manager, Interrupted, Outside], open).await?;
    Ok(one.points + two.points)
}

#[test]
fn search_disks_members() {
    isolate(|| {
        search("disks", "members", 0..1, |seed| block_on(changes(seed)).unwrap());
    });
}

#[skep_sim_kernel::test]
async fn leftover_locked_keys_do_not_lock_demoted_worker() {
    let disk = SimDisk::new(Image::default());
    init_on(&disk).await.stop().await;
    let (member_info, _) = load(disk.root(), None).unwrap().unwrap();
    let keys = files::raft_dir(disk.root()).join(KEY_FILE);
    crate::raft::store_encryption::relock(&keys, None, &[Some(&UnlockKey::new([1; 32]))]).unwrap();
    assert!(matches!(load(disk.root(), None), Err(RunError::Locked)));
    store_member_info(
        disk.root(),
        &MemberInfo {
            raft_id: 0,
            ..member_info
        },
    )
    .unwrap();
    assert!(load(disk.root(), None).unwrap().is_some());
}
