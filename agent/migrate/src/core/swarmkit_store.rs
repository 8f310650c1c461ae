//! Rebuilds swarmkit's store from one manager's files. Loads the newest readable snapshot, and then replays
//! the Raft log. Reports what is damaged or uncertain.
//!
//! A log entry counts as committed if the manager knew of the commit, or if the swarm had no other manager.
//! Later entries may or may not have reached a majority. Even a healthy swarm's last change is often
//! uncertain, because etcd saves the commit index only with the next entry. The formats are in swarmkit's
//! api/snapshot.proto and api/raft.proto.

use std::collections::{BTreeMap, BTreeSet};

use zeroize::Zeroizing;

use super::decrypt::{KeyError, Keys};
use super::protobuf::Message;
use super::wal::{self, Log};

/// The values of `StoreActionKind`.
const CREATE: u64 = 1;
const REMOVE: u64 = 3;
/// The values of `raftpb.ConfChangeType`.
const ADD_MEMBER: u64 = 0;
const REMOVE_MEMBER: u64 = 1;

#[derive(Clone)]
pub struct File {
    pub name: String,
    pub bytes: Vec<u8>,
}

/// The files of one manager. Logs and snapshots are sorted from the oldest to the newest.
#[derive(Clone)]
pub struct Files {
    pub key_file: Vec<u8>,
    pub logs: Vec<File>,
    pub snapshots: Vec<File>,
}

/// How to treat changes that may never have been committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnconfirmedPolicy {
    Skip,
    Apply,
    /// Applies them without a warning, because the swarm is still running and will commit them.
    Trust,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("no swarm can be read from these files: {}. Try the directory of another manager", .0.join("; "))]
    Empty(Vec<String>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Cluster,
    Node,
    Network,
    Secret,
    Config,
    Service,
    Task,
    Volume,
    Resource,
    Extension,
}

/// All kinds of objects. Each has its display name, its field number in a `StoreSnapshot`, and its field
/// number in a `StoreAction`.
const KINDS: [(Kind, &str, u64, u64); 10] = [
    (Kind::Cluster, "swarm", 5, 6),
    (Kind::Node, "node", 1, 2),
    (Kind::Network, "network", 3, 5),
    (Kind::Secret, "secret", 6, 7),
    (Kind::Config, "config", 9, 10),
    (Kind::Service, "service", 2, 3),
    (Kind::Task, "task", 4, 4),
    (Kind::Volume, "cluster volume", 10, 11),
    (Kind::Resource, "resource", 7, 8),
    (Kind::Extension, "extension", 8, 9),
];

impl Kind {
    pub fn as_str(self) -> &'static str {
        let found = KINDS.iter().find(|(kind, ..)| *kind == self);
        found.map_or("", |(_, name, ..)| name)
    }
}

/// The objects of the old swarm, as protobuf messages.
#[derive(Default)]
pub struct Store {
    /// The encoded objects, by kind and id.
    pub objects: BTreeMap<(Kind, String), Zeroizing<Vec<u8>>>,
    /// The id of the manager whose files were read. Empty if the log does not contain it.
    pub node_id: String,
    pub warnings: Vec<String>,
    /// The Raft ids of the managers.
    members: BTreeSet<u64>,
    /// The index and term of the last entry that was read.
    index: u64,
    term: u64,
}

impl Store {
    /// # Errors
    /// The keys cannot be read, or the files are so damaged that even the cluster object is missing.
    pub fn read(
        files: &Files,
        unlock_key: Option<&str>,
        unconfirmed: UnconfirmedPolicy,
    ) -> Result<Store, StoreError> {
        let keys = Keys::read(&files.key_file, unlock_key)?;
        let mut log = Log::default();
        for file in &files.logs {
            log.read(&file.name, &file.bytes);
        }
        let mut store = Store::default();
        for file in files.snapshots.iter().rev() {
            match store.load(&file.bytes, &keys) {
                Ok(()) => break,
                Err(reason) => store
                    .warnings
                    .push(format!("the snapshot {} {reason}", file.name)),
            }
        }
        store.warnings.append(&mut log.damage);
        if log.node_id.is_empty() {
            store
                .warnings
                .push("there is no log, or its beginning is missing".to_string());
        }
        store.replay(&log, &keys, unconfirmed);
        store.node_id = log.node_id;
        if !store.objects.keys().any(|(kind, _)| *kind == Kind::Cluster) {
            store
                .warnings
                .push("the swarm's own record is missing".to_string());
            return Err(StoreError::Empty(store.warnings));
        }
        Ok(store)
    }

    fn load(&mut self, file: &[u8], keys: &Keys) -> Result<(), &'static str> {
        const DAMAGED: &str = "is damaged";
        let snapshot = wal::snapshot(file).ok_or(DAMAGED)?;
        let plain = keys
            .decrypt(snapshot.encrypted)
            .ok_or("does not open with the key in swarm-node.key")?;
        let mut content = Message::parse(&plain).ok_or(DAMAGED)?;
        let mut objects = Message::parse(content.bytes(3)).ok_or(DAMAGED)?;
        let members = content.message(2, "", |members| members.list(1, "", |member| member.uint64(1)));
        self.members = members.into_iter().collect();
        (self.index, self.term) = (snapshot.index, snapshot.term);
        for (kind, _, tag, _) in KINDS {
            for object in objects.all_bytes(tag) {
                self.objects
                    .insert((kind, id(object)), Zeroizing::new(object.to_vec()));
            }
        }
        if objects.has_unread() {
            self.warn_unknown_kind();
        }
        Ok(())
    }

    fn replay(&mut self, log: &Log, keys: &Keys, unconfirmed: UnconfirmedPolicy) {
        let mut is_certain = true;
        for (index, entry) in log.entries.range(self.index.saturating_add(1)..) {
            if *index - 1 != self.index {
                break;
            }
            // Stop at an entry from an older term. A manager that received a snapshot may still have stale
            // entries from an earlier leader in its log.
            if entry.term < self.term {
                return;
            }
            is_certain &= *index <= log.commit || self.members.len() == 1;
            let policy = (!is_certain).then_some(unconfirmed);
            let applied = keys
                .decrypt(entry.encrypted)
                .and_then(|plain| match entry.changes_members {
                    true => self.change_members(&plain),
                    false => self.change_objects(&plain, policy),
                });
            if applied.is_none() {
                let text = format!("entry {index} of the log does not open with the key in swarm-node.key");
                self.warnings.push(text);
                break;
            }
            (self.index, self.term) = (*index, entry.term);
        }
        let last = log
            .entries
            .keys()
            .next_back()
            .map_or(0, |last| *last)
            .max(log.commit);
        if last > self.index {
            self.warnings.push(format!(
                "the log can be followed only up to entry {} of {last}: all later changes are missing",
                self.index
            ));
        }
    }

    fn change_members(&mut self, change: &[u8]) -> Option<()> {
        let mut change = Message::parse(change)?;
        match (change.uint64(2), change.uint64(3)) {
            (ADD_MEMBER, id) => self.members.insert(id),
            (REMOVE_MEMBER, id) => self.members.remove(&id),
            _ => false,
        };
        Some(())
    }

    /// Applies the actions of one log entry to the stored objects. `unconfirmed` is `None` if the entry is
    /// known to be committed.
    fn change_objects(&mut self, request: &[u8], unconfirmed: Option<UnconfirmedPolicy>) -> Option<()> {
        for action in Message::parse(request)?.all_bytes(2) {
            let mut action = Message::parse(action)?;
            let Some((kind, _, _, tag)) = KINDS.into_iter().find(|(.., tag)| action.has(*tag)) else {
                self.warn_unknown_kind();
                continue;
            };
            let verb = action.uint64(1);
            let object = action.bytes(tag);
            let key = (kind, id(object));
            if let Some(policy) = unconfirmed.filter(|_| self.changes_settings(&key, verb, object)) {
                self.warn_unconfirmed(kind, verb, object, policy);
                if policy == UnconfirmedPolicy::Skip {
                    continue;
                }
            }
            match verb {
                REMOVE => self.objects.remove(&key),
                _ => self.objects.insert(key, Zeroizing::new(object.to_vec())),
            };
        }
        Some(())
    }

    /// Whether an action in a Raft log entry changes settings. All other actions only record observed state,
    /// which is valid even if the entry was never committed.
    fn changes_settings(&self, key: &(Kind, String), verb: u64, object: &[u8]) -> bool {
        let is_same = |existing: &Zeroizing<Vec<u8>>| field(existing, 3) == field(object, 3);
        key.0 != Kind::Task && (verb == REMOVE || !self.objects.get(key).is_some_and(is_same))
    }

    fn warn_unconfirmed(&mut self, kind: Kind, verb: u64, object: &[u8], policy: UnconfirmedPolicy) {
        let change = match verb {
            CREATE => "creation",
            REMOVE => "removal",
            _ => "last update",
        };
        let outcome = match policy {
            UnconfirmedPolicy::Skip => "The change is left out; --with-unconfirmed takes it",
            UnconfirmedPolicy::Apply => "The change is taken",
            UnconfirmedPolicy::Trust => return,
        };
        self.warn(format!(
            "{}: this manager does not know whether a majority confirmed its {change}. {outcome}",
            title(kind, object)
        ));
    }

    fn warn_unknown_kind(&mut self) {
        self.warn("the swarm has objects of a kind that this version of Skep does not know".to_string());
    }

    fn warn(&mut self, text: String) {
        if !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }
}

fn field(message: &[u8], tag: u64) -> &[u8] {
    Message::parse(message).map_or(&[], |mut message| message.bytes(tag))
}

fn id(object: &[u8]) -> String {
    String::from_utf8_lossy(field(object, 1)).into_owned()
}

/// Returns an object's kind and name, such as `service web`. Uses the id if the object has no name.
pub fn title(kind: Kind, object: &[u8]) -> String {
    let name = match kind {
        Kind::Node => field(field(object, 4), 1),
        Kind::Resource | Kind::Extension => field(field(object, 3), 1),
        _ => field(field(field(object, 3), 1), 1),
    };
    match (kind, name) {
        (Kind::Cluster, _) => "the swarm".to_string(),
        (_, []) => format!("{} {}", kind.as_str(), id(object)),
        _ => format!("{} {}", kind.as_str(), String::from_utf8_lossy(name)),
    }
}
