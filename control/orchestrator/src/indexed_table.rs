//! Stores objects by id, with a secondary index for other keys, such as the node of a task. `indexes.rs`
//! defines the keys of each kind of object. The index is derived from the objects: it is not persisted, and
//! changing it needs no new feature level.

use std::borrow::{Borrow, Cow};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use crate::shared_map::{self, Iter, Prefix, RecordKey, Records, SharedMap};

/// The kind of an index key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum By {
    /// The name of a service or a network, in lower case. For a volume, its exact name. For a directory pin,
    /// its path.
    Name,
    /// The id of a network that a task, a service or an attachment is on. Tasks that have ended are left out.
    Network,
    /// The node id of a task or an attachment. A volume has this key for every node that has or had its data.
    Node,
    /// The node id of a task that is assigned and has not ended. Unlike `Node`, this key leaves out ended
    /// tasks. Most of a node's tasks have ended.
    LiveOn,
    /// The id of a task's service. For a volume, each entry of its `users`. For a directory pin, the service's
    /// name.
    Service,
    /// The service id of a running task that has not been asked to stop and is not part of a job.
    RunsFor,
    /// The id of a secret or a config that a task uses. Tasks that have ended are left out.
    SecretOrConfig,
    /// The VNI of a network, in decimal.
    Vni,
    /// A host name, middleware or load balancer that a service defines, in lower case.
    Defines,
    /// A host name, middleware or load balancer that a service's route labels refer to.
    RefersTo,
    /// A service's value of the label `skep.volume.group`. An empty text marks every service with that label.
    Group,
    /// The source of each writable mount in a service's spec or previous spec. Templates are not expanded.
    Writes,
    /// Marks a task that should run but has no addresses or no node yet.
    Waiting,
    /// Marks the ingress network.
    Ingress,
    /// Marks the gateway's service and its tasks.
    Gateway,
    /// Marks a service whose tasks are rebalanced.
    Rebalanced,
    /// Marks a service with network rules, or a network with a label for isolation.
    Policy,
    /// Marks a global service or a global job.
    Global,
    /// A volume's node id and name, joined by [`pair`].
    NodeAndName,
    /// Each entry of a volume's `users`, joined with the volume's name by [`pair`].
    UserAndName,
    /// The current and the previous nodes of a volume that is not missing.
    PresentOn,
    /// The current and the previous nodes of a volume that its node has reported as missing. The loops that
    /// run all the time never list these volumes, because most of them were removed for good.
    MissingOn,
    /// Marks a volume that its node has reported as missing.
    Missing,
    /// Marks a volume whose node has reported data other than the valid data, or a disk error.
    Invalid,
    /// Marks a volume that has neither data on its node nor a backup.
    Collectable,
    /// Marks a volume that was restored automatically, or of which a node may have newer data than its record.
    Notable,
    /// Marks a volume whose data was on another node earlier.
    Moved,
}

impl By {
    /// Whether the index stores whole objects for this kind of key, instead of only their ids. Reads are then
    /// faster, but every change of an object must also update the index.
    fn holds_objects(self) -> bool {
        self == By::Service
    }
}

/// The text of a key with two parts. The first part has no slash.
pub fn pair(first: &str, second: &str) -> String {
    format!("{first}/{second}")
}

pub trait Indexed: Clone {
    /// Returns the object's index keys. A key that only marks the object, such as [`By::Global`], has an
    /// empty text.
    fn keys(&self) -> Vec<(By, Cow<'_, str>)>;
}

/// An entry of the index. The entries of one key are adjacent, ordered by id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    /// The hash of `by` and `text`. It only orders the entries, so it need not be stable across builds.
    hash: u64,
    id: Box<str>,
    by: By,
    text: Box<str>,
}

impl shared_map::Key for Key {
    fn prefix(&self) -> Prefix {
        (self.hash, self.id.prefix().0)
    }
}

/// Objects by id, with a secondary index. Dereferences to its [`Records`].
#[derive(Clone)]
pub struct Table<T, K = String> {
    records: Records<T, K>,
    /// The secondary index. A value is `Some` only if [`By::holds_objects`] is true for its key.
    index: SharedMap<Key, Option<Arc<T>>>,
}

impl<T: Indexed, K: RecordKey> Table<T, K> {
    /// The objects with this key, ordered by id.
    pub fn by<'a>(&'a self, by: By, text: &str) -> impl Iterator<Item = &'a Arc<T>> + Clone + use<'a, T, K> {
        let entries = self.entries(by, text);
        entries.map(|(key, record)| record.as_ref().unwrap_or_else(|| &self.records[&*key.id]))
    }

    /// The number of objects with this key. Reads no object.
    pub fn count(&self, by: By, text: &str) -> usize {
        self.entries(by, text).count()
    }

    fn entries<'a>(
        &'a self,
        by: By,
        text: &str,
    ) -> impl Iterator<Item = (&'a Key, &'a Option<Arc<T>>)> + Clone + use<'a, T, K> {
        let hash = hash(by, text);
        let text = Box::<str>::from(text);
        let found = self.index.iter_from_prefix((hash, 0));
        let found = found.take_while(move |(key, _)| key.hash == hash);
        found.filter(move |(key, _)| key.by == by && key.text == text)
    }

    /// The objects that have a marker key such as [`By::Global`], ordered by id.
    pub fn marked(&self, mark: By) -> impl Iterator<Item = &Arc<T>> + Clone {
        self.by(mark, "")
    }

    pub fn insert(&mut self, id: K, record: Arc<T>) -> Option<Arc<T>> {
        let old = self.records.insert(id.clone(), record.clone());
        let before = old.as_ref().map_or_else(Vec::new, |old| old.keys());
        let after = record.keys();
        for (by, text) in before.iter().filter(|key| !after.contains(key)) {
            self.index.remove(&key(*by, text, id.as_ref()));
        }
        for (by, text) in after
            .iter()
            .filter(|key| key.0.holds_objects() || !before.contains(key))
        {
            self.index.insert(
                key(*by, text, id.as_ref()),
                by.holds_objects().then(|| record.clone()),
            );
        }
        old
    }

    pub fn remove<Q>(&mut self, id: &Q) -> Option<Arc<T>>
    where
        Q: shared_map::Key + AsRef<str> + ?Sized,
        K: Borrow<Q>,
    {
        let old = self.records.remove(id)?;
        for (by, text) in old.keys() {
            self.index.remove(&key(by, &text, id.as_ref()));
        }
        Some(old)
    }

    /// Borrows an object for modification. The table stores the changed object when the [`Edit`] is dropped.
    pub fn edit<Q>(&mut self, id: &Q) -> Option<Edit<'_, T, K>>
    where
        Q: shared_map::Key + AsRef<str> + ?Sized,
        K: Borrow<Q>,
    {
        Some(Edit {
            record: self.records.get(id)?.clone(),
            id: id.as_ref().into(),
            table: self,
        })
    }

    pub fn clear(&mut self) {
        *self = Table::default();
    }

    pub fn retain(&mut self, mut predicate: impl FnMut(&K, &Arc<T>) -> bool) {
        for (id, _) in self
            .records
            .clone()
            .iter()
            .filter(|(id, record)| !predicate(id, record))
        {
            self.remove::<K>(id);
        }
    }
}

fn key(by: By, text: &str, id: &str) -> Key {
    Key {
        hash: hash(by, text),
        id: id.into(),
        by,
        text: text.into(),
    }
}

fn hash(by: By, text: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (by, text).hash(&mut hasher);
    hasher.finish()
}

/// A guard for modifying an object in a table. The object is copied on the first write. If nothing is
/// written, the table keeps the original object.
pub struct Edit<'a, T: Indexed, K: RecordKey> {
    table: &'a mut Table<T, K>,
    id: K,
    record: Arc<T>,
}

impl<T: Indexed, K: RecordKey> Deref for Edit<'_, T, K> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.record
    }
}

impl<T: Indexed, K: RecordKey> DerefMut for Edit<'_, T, K> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.record)
    }
}

impl<T: Indexed, K: RecordKey> Drop for Edit<'_, T, K> {
    fn drop(&mut self) {
        if !self
            .table
            .get::<K>(&self.id)
            .is_some_and(|stored| Arc::ptr_eq(stored, &self.record))
        {
            self.table
                .insert(std::mem::take(&mut self.id), self.record.clone());
        }
    }
}

impl<T, K> Deref for Table<T, K> {
    type Target = Records<T, K>;

    fn deref(&self) -> &Records<T, K> {
        &self.records
    }
}

impl<'a, T, K> IntoIterator for &'a Table<T, K> {
    type Item = (&'a K, &'a Arc<T>);
    type IntoIter = Iter<'a, K, Arc<T>>;

    fn into_iter(self) -> Self::IntoIter {
        self.records.iter()
    }
}

impl<T, K> Default for Table<T, K> {
    fn default() -> Self {
        Table {
            records: Records::default(),
            index: SharedMap::default(),
        }
    }
}

impl<T: Indexed, K: RecordKey> FromIterator<(K, Arc<T>)> for Table<T, K> {
    fn from_iter<I: IntoIterator<Item = (K, Arc<T>)>>(records: I) -> Self {
        let mut table = Table::default();
        table.extend(records);
        table
    }
}

impl<T: Indexed, K: RecordKey> Extend<(K, Arc<T>)> for Table<T, K> {
    fn extend<I: IntoIterator<Item = (K, Arc<T>)>>(&mut self, records: I) {
        for (id, record) in records {
            self.insert(id, record);
        }
    }
}

/// Compares the secondary indexes as well as the objects. Decoding a snapshot rebuilds the index, so each
/// test that compares a state with its decoded snapshot also detects a stale index.
impl<T: PartialEq, K: RecordKey> PartialEq for Table<T, K> {
    fn eq(&self, other: &Self) -> bool {
        let is_fresh = |(key, record): (&Key, &Option<Arc<T>>)| {
            let stored = self.get(&*key.id);
            stored.is_some_and(|stored| record.as_ref().is_none_or(|record| Arc::ptr_eq(stored, record)))
        };
        self.records == other.records
            && self.index.keys().eq(other.index.keys())
            && self.index.iter().all(is_fresh)
    }
}

impl<T: fmt::Debug, K: fmt::Debug> fmt::Debug for Table<T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.records.fmt(f)
    }
}
