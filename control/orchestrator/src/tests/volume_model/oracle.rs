//! The model's own record of the newest data. It knows nothing of ids, generations or markers.

use std::collections::{BTreeMap, BTreeSet};

/// The content of a volume. Each write makes a new version of the same lineage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Data {
    pub lineage: u64,
    version: u64,
}

#[derive(Debug, Default)]
struct Lineage {
    newest: u64,
    /// The version in the newest backup, or in the backup that was restored since.
    saved: Option<u64>,
    all_saved: BTreeSet<u64>,
    /// Other data that somebody has accepted in place of the newest. `None` is an empty volume.
    accepted: BTreeSet<Option<Data>>,
    /// No data is known any more, so any will do.
    is_given_up: bool,
}

/// The lineage that each slot has used under a name.
pub type Users = BTreeMap<(String, String), u64>;

#[derive(Default)]
pub struct Oracle {
    users: Users,
    lineages: BTreeMap<u64, Lineage>,
    clock: u64,
    /// Older data that may overwrite a standby after a restore of the swarm, with the newest version that it
    /// may overwrite.
    may_overwrite: BTreeMap<Data, u64>,
    pub violations: Vec<String>,
}

impl Oracle {
    /// Checks that the slot may start on this data. Returns the data after the first write.
    pub fn start(&mut self, user: &str, name: &str, found: Option<Data>) -> Data {
        let key = (user.to_string(), name.to_string());
        let known = self.users.get(&key).copied();
        let is_newest = found.is_some_and(|data| self.is_newest(data));
        if let Some(id) = known.filter(|id| !(is_newest && found.is_some_and(|data| data.lineage == *id))) {
            let lineage = &self.lineages[&id];
            if !lineage.is_given_up && !lineage.accepted.contains(&found) {
                let text =
                    format!("{user} starts on {found:?} in {name}, and not on lineage {id}: {lineage:?}");
                self.violations.push(text);
            }
        }
        self.clock += 1;
        let id = match found {
            Some(data)
                if is_newest
                    || known == Some(data.lineage)
                    || self.lineages[&data.lineage].accepted.contains(&found) =>
            {
                data.lineage
            }
            _ => self.clock,
        };
        // Slots of different services that have shared a volume must go on sharing it.
        let service = |user: &str| user.split('.').next().map(str::to_string);
        let sharing = self.users_where(|_, _, id| Some(id) == known);
        let is_lost = known.is_some_and(|id| self.lineages[&id].is_given_up);
        for ((other, _), lineage) in &mut self.users {
            // The replicas of one service have only happened to share the data, and part when it is lost.
            let replicas = sharing.keys().filter(|(one, _)| service(one) == service(other));
            let may_part = is_lost && replicas.count() > 1;
            if Some(*lineage) == known && service(other) != service(user) && !may_part {
                *lineage = id;
            }
        }
        self.users.insert(key, id);
        let lineage = self.lineages.entry(id).or_default();
        if !is_newest {
            let version = found.map(|data| data.version);
            lineage.saved = version
                .filter(|version| lineage.all_saved.contains(version))
                .or(lineage.saved);
            lineage.accepted.clear();
            lineage.is_given_up = false;
        }
        self.write(Data {
            lineage: id,
            version: 0,
        })
    }

    pub fn write(&mut self, data: Data) -> Data {
        self.clock += 1;
        self.lineages.entry(data.lineage).or_default().newest = self.clock;
        Data {
            version: self.clock,
            ..data
        }
    }

    pub fn is_newest(&self, data: Data) -> bool {
        self.lineages[&data.lineage].newest == data.version
    }

    /// Returns the newest version of the data, wherever it is.
    pub fn newest(&self, data: Data) -> Data {
        let version = self.lineages[&data.lineage].newest;
        Data { version, ..data }
    }

    /// A backup must never put older data in front of newer data.
    pub fn saved(&mut self, data: Data) {
        let lineage = self.lineages.entry(data.lineage).or_default();
        if lineage.newest == data.version || lineage.accepted.contains(&Some(data)) {
            lineage.saved = Some(data.version);
            lineage.all_saved.insert(data.version);
        }
    }

    /// A standby must not lose the newest data that is left.
    pub fn replicated(&mut self, old: Option<Data>, new: Option<Data>) {
        let Some((old, new)) = old.zip(new) else {
            return;
        };
        let lineage = &self.lineages[&old.lineage];
        let is_chosen = lineage.is_given_up || lineage.accepted.contains(&Some(new));
        let limit = self.may_overwrite.get(&new);
        let is_allowed = is_chosen || limit.is_some_and(|limit| old.version <= *limit);
        if old.lineage == new.lineage && new.version < old.version && !is_allowed {
            self.violations
                .push(format!("{new:?} overwrites the standby {old:?}"));
        }
    }

    /// Allows `data` to overwrite the standbys' current contents. Later versions stay protected.
    pub fn allow_overwrite(&mut self, data: Data) {
        self.may_overwrite.insert(data, self.clock);
    }

    /// A host has gone back from `new` to `old`. That data will do unless a backup or a standby is newer, or
    /// the host had only a stale copy.
    pub fn rolled_back(&mut self, old: Data, new: Data, in_standbys: &[Data]) {
        let lineage = self.lineages.entry(new.lineage).or_default();
        let is_newer = |data: &Data| data.lineage == new.lineage && data.version > old.version;
        let was_valid = lineage.newest == new.version || lineage.accepted.contains(&Some(new));
        if was_valid && lineage.saved <= Some(old.version) && !in_standbys.iter().any(is_newer) {
            lineage.accepted.insert(Some(old));
        }
    }

    /// Notes which data is gone for good. Its newest backup may replace it, or anything if there is neither a
    /// backup nor a copy.
    pub fn note_losses(&mut self, on_nodes: &[Data], in_copies: &[Data]) {
        for (id, lineage) in &mut self.lineages {
            let is_valid = |data: &Data| {
                data.lineage == *id
                    && (data.version == lineage.newest || lineage.accepted.contains(&Some(*data)))
            };
            if on_nodes.iter().any(is_valid) {
                continue;
            }
            match lineage.saved {
                Some(version) => drop(lineage.accepted.insert(Some(Data {
                    lineage: *id,
                    version,
                }))),
                None => lineage.is_given_up |= in_copies.iter().all(|data| data.lineage != *id),
            }
        }
    }

    /// A person has chosen this data for the slots' volume of that name.
    pub fn accept(&mut self, users: &[String], name: &str, data: Option<Data>) {
        // After a restore of the swarm, the slots may have no lineage. The choice holds for the standby.
        let has_lineage = self.of_users(users, name).next().is_some();
        if !has_lineage && let Some(data) = data {
            self.allow_overwrite(data);
        }
        for lineage in self.of_users(users, name) {
            lineage.accepted.insert(data);
        }
    }

    /// The failover to this data has failed, so the choice no longer holds.
    pub fn revoke(&mut self, data: Data) {
        self.may_overwrite.remove(&data);
        let lineage = self.lineages.entry(data.lineage).or_default();
        if !lineage.all_saved.contains(&data.version) {
            lineage.accepted.remove(&Some(data));
        }
    }

    /// A person has chosen to go on without the data of the slots' volume of that name.
    pub fn give_up(&mut self, users: &[String], name: &str) {
        for lineage in self.of_users(users, name) {
            lineage.is_given_up = true;
            lineage.saved = None;
        }
    }

    /// The slots and names whose lineage meets the condition.
    pub fn users_where(&self, condition: impl Fn(&str, &str, u64) -> bool) -> Users {
        let mut users = self.users.clone();
        users.retain(|(user, name), lineage| condition(user, name, *lineage));
        users
    }

    /// The slots and names whose data is not given up.
    pub fn users_with_data(&self) -> Users {
        self.users_where(|_, _, id| !self.lineages[&id].is_given_up)
    }

    pub fn lineage(&self, user: &str, name: &str) -> Option<u64> {
        self.users.get(&(user.to_string(), name.to_string())).copied()
    }

    /// The slot must have this lineage from now on. With `None`, it may start on any data.
    pub fn expect(&mut self, user: &str, name: &str, lineage: Option<u64>) {
        let key = (user.to_string(), name.to_string());
        self.users.remove(&key);
        self.users.extend(lineage.map(|id| (key, id)));
    }

    /// Like [`Oracle::start`], for a task that has no data of its own. It may have to share a lineage.
    pub fn start_unpinned(&mut self, name: &str, found: Option<Data>, shared: Option<u64>) -> Data {
        const USER: &str = "an unpinned task";
        self.expect(USER, name, shared);
        let data = self.start(USER, name, found);
        self.expect(USER, name, None);
        data
    }

    /// Checks a running task, because a slot can become pinned without a restart.
    pub fn check_running(&mut self, user: &str, name: &str, data: Data) {
        let other = self.lineage(user, name).filter(|id| *id != data.lineage);
        if let Some(id) = other.filter(|id| !self.lineages[id].is_given_up) {
            let text = format!("{user} runs on {data:?} in {name}, and not on lineage {id}");
            self.violations.push(text);
        }
    }

    /// The service's slots need not return to data that is gone.
    pub fn forget_lost(&mut self, service: &str) {
        let lineages = &self.lineages;
        self.users.retain(|(user, _), id| {
            let is_lost = lineages[id].is_given_up || !lineages[id].accepted.is_empty();
            user.split('.').next() != Some(service) || !is_lost
        });
    }

    /// All other slots may start on any data.
    pub fn keep_users(&mut self, users: Users) {
        self.users = users;
    }

    fn of_users(&mut self, users: &[String], name: &str) -> impl Iterator<Item = &mut Lineage> {
        let ids = users
            .iter()
            .filter_map(|user| self.users.get(&(user.clone(), name.to_string())));
        let ids: BTreeSet<u64> = ids.copied().collect();
        let all = self.lineages.iter_mut();
        all.filter(move |(id, _)| ids.contains(id))
            .map(|(_, lineage)| lineage)
    }
}
