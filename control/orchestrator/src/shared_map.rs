//! A persistent sorted map: clones share their memory. Each log entry publishes a clone of the swarm's state,
//! and the leader compares these clones. With a `BTreeMap`, cloning and comparing would take time for every
//! object, not only for the changed objects.
//!
//! The entries are stored in a B-tree (`shared_map/tree.rs`). Cloning takes constant time, and a write copies
//! one path. A comparison skips the branches that both maps share. No persistent map on crates.io with a
//! suitable licence can do that.

mod tree;

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::sync::Arc;
use std::{fmt, ops};

use skep_model::{
    AttachmentId, FloatingIpId, NetworkId, NodeId, SecretOrConfigId, ServiceId, TaskId, VolumeId,
};
pub use tree::{Key, Prefix};
use tree::{Link, Node, position};

/// Objects by id.
pub type Records<T, K = String> = SharedMap<K, Arc<T>>;

/// The key of [`Records`]: an id, or a `String` for objects that are stored by name.
pub trait RecordKey:
    Key + Clone + Default + Borrow<str> + AsRef<str> + for<'a> From<&'a str> + 'static
{
}

impl RecordKey for String {}

macro_rules! id_keys {
    ($($name:ty),+) => {$(
        impl Key for $name {
            fn prefix(&self) -> Prefix {
                self.as_str().prefix()
            }
        }

        impl RecordKey for $name {}
    )+};
}

id_keys!(
    NodeId,
    ServiceId,
    TaskId,
    NetworkId,
    AttachmentId,
    FloatingIpId,
    SecretOrConfigId,
    VolumeId
);

/// A persistent sorted map. Its methods work like those of `BTreeMap`, unless documented otherwise.
#[derive(Clone)]
pub struct SharedMap<K, V> {
    root: Option<Link<K, V>>,
    len: usize,
}

impl<K, V> SharedMap<K, V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter {
            links: self.root.as_slice(),
            stack: Vec::new(),
        }
    }

    pub fn keys(&self) -> Projection<'_, K, V, K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> Projection<'_, K, V, V> {
        self.iter().map(|(_, value)| value)
    }

    /// Iterates from the first key for which `is_before` is false. `is_before` must be false for all later
    /// keys too.
    pub fn iter_from(&self, is_before: impl Fn(&K) -> bool) -> Iter<'_, K, V> {
        self.seek(|link| is_before(link.last_entry().0))
    }

    /// Iterates from the first key whose [`Prefix`] is at least `prefix`. Faster than [`Self::iter_from`],
    /// because the search compares only prefixes, not whole keys.
    pub fn iter_from_prefix(&self, prefix: Prefix) -> Iter<'_, K, V> {
        self.seek(|link| link.last < prefix)
    }

    fn seek(&self, is_before: impl Fn(&Link<K, V>) -> bool) -> Iter<'_, K, V> {
        let mut iter = self.iter();
        loop {
            iter.links = &iter.links[iter.links.partition_point(&is_before)..];
            if !iter.descend() {
                return iter;
            }
        }
    }

    pub fn get<Q: Key + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let prefix = key.prefix();
        let mut links = self.root.as_slice();
        loop {
            match &*links.get(position(links, prefix, key))?.node {
                Node::Entry(found, value) => return (found.borrow() == key).then_some(value),
                Node::Branch(children) => links = children,
            }
        }
    }

    pub fn contains_key<Q: Key + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }
}

impl<K: Key + Clone, V: Clone> SharedMap<K, V> {
    pub fn get_mut<Q: Key + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?;
        let mut links = self.root.as_mut_slice();
        loop {
            let at = position(links, key.prefix(), key);
            match Arc::make_mut(&mut links[at].node) {
                Node::Entry(_, value) => return Some(value),
                Node::Branch(children) => links = children,
            }
        }
    }

    /// Like `entry(key).or_default()`.
    pub fn get_or_default(&mut self, key: &K) -> &mut V
    where
        V: Default,
    {
        if !self.contains_key(key) {
            self.insert(key.clone(), V::default());
        }
        self.get_mut(key).expect("the key was just inserted")
    }

    /// Iterates mutably over the values. This first copies every tree node that is shared with a clone. Data
    /// that the values themselves share stays shared.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        let mut values = Vec::with_capacity(self.len);
        tree::values_mut(self.root.as_mut_slice(), &mut values);
        values.into_iter()
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let entry = Link {
            last: key.prefix(),
            node: Arc::new(Node::Entry(key, value)),
        };
        let old = self.modify_root(|top| tree::insert(top, entry));
        self.len += usize::from(old.is_none());
        old.map(|old| old.last_entry().1.clone())
    }

    pub fn remove<Q: Key + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?;
        self.len -= 1;
        let old = self.modify_root(|top| tree::remove(top, key.prefix(), key));
        Some(old.last_entry().1.clone())
    }

    /// Calls `change` with a list that holds only the root, or with an empty list if the map is empty. Then
    /// adds or removes tree levels, so that the new root has at least two children or is a single entry.
    fn modify_root<T>(&mut self, change: impl FnOnce(&mut Vec<Link<K, V>>) -> T) -> T {
        let mut top = Vec::from_iter(self.root.take());
        let result = change(&mut top);
        self.root = match top.len() {
            0 | 1 => top.pop(),
            _ => Some(Link::branch(top)),
        };
        while let Some([only]) = self.root.as_ref().map(Link::children) {
            self.root = Some(only.clone());
        }
        result
    }

    pub fn retain(&mut self, mut predicate: impl FnMut(&K, &V) -> bool) {
        for (key, _) in self.clone().iter().filter(|(key, value)| !predicate(key, value)) {
            self.remove(key);
        }
    }
}

impl<K: Ord, T> SharedMap<K, Arc<T>> {
    /// Lists the keys whose objects differ between this map and `new`, in order. Each key comes with its old
    /// and its new object. Objects are compared by pointer, so an object that was replaced by an equal one is
    /// listed too.
    pub fn changes_to<'a>(
        &'a self,
        new: &'a Self,
    ) -> impl Iterator<Item = (&'a K, Option<&'a Arc<T>>, Option<&'a Arc<T>>)> {
        let mut old = self.iter();
        let mut new = new.iter();
        std::iter::from_fn(move || {
            loop {
                let order = match (old.front(), new.front()) {
                    (None, None) => return None,
                    (Some(_), None) => Ordering::Less,
                    (None, Some(_)) => Ordering::Greater,
                    (Some(before), Some(after)) if Arc::ptr_eq(&before.node, &after.node) => {
                        #[cfg(test)]
                        SKIPS.set(SKIPS.get() + 1);
                        (old.links, new.links) = (&old.links[1..], &new.links[1..]);
                        continue;
                    }
                    _ if old.descend() | new.descend() => continue,
                    (Some(before), Some(after)) => before.last_entry().0.cmp(after.last_entry().0),
                };
                let before = order.is_le().then(|| old.next()).flatten();
                let after = order.is_ge().then(|| new.next()).flatten();
                if !before
                    .zip(after)
                    .is_some_and(|((_, before), (_, after))| Arc::ptr_eq(before, after))
                {
                    return Some((before.or(after)?.0, before.unzip().1, after.unzip().1));
                }
            }
        })
    }

    /// The old and the new versions of all objects that [`Self::changes_to`] lists.
    pub fn changed<'a>(&'a self, new: &'a Self) -> impl Iterator<Item = &'a T> {
        let versions = self
            .changes_to(new)
            .flat_map(|(_, old, new)| old.into_iter().chain(new));
        versions.map(|object| &**object)
    }
}

/// An iterator over the keys or the values. It is a named type, because an `impl Iterator` would keep the map
/// borrowed until the end of its scope.
pub type Projection<'a, K, V, T> = std::iter::Map<Iter<'a, K, V>, fn((&'a K, &'a V)) -> &'a T>;

pub struct Iter<'a, K, V> {
    /// The child links of the current branch that have not been visited yet.
    links: &'a [Link<K, V>],
    /// The unvisited child links of each ancestor branch. No slice is empty.
    stack: Vec<&'a [Link<K, V>]>,
}

impl<'a, K, V> Iter<'a, K, V> {
    /// Returns the next link without consuming it. Afterwards that link is `self.links[0]`. Returns `None` at
    /// the end of the map.
    fn front(&mut self) -> Option<&'a Link<K, V>> {
        if self.links.is_empty() {
            self.links = self.stack.pop()?;
        }
        self.links.first()
    }

    /// Enters the first of `links`. Returns false if that link is not a branch.
    fn descend(&mut self) -> bool {
        let Some((first, rest)) = self
            .links
            .split_first()
            .filter(|(first, _)| !first.children().is_empty())
        else {
            return false;
        };
        if !rest.is_empty() {
            self.stack.push(rest);
        }
        self.links = first.children();
        true
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        #[cfg(test)]
        VISITS.set(VISITS.get() + 1);
        self.front()?;
        while self.descend() {}
        self.links.split_off_first().map(Link::last_entry)
    }
}

#[cfg(test)]
thread_local! {
    /// How many entries this thread has iterated over, in all maps. Tests measure work by this number.
    pub static VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
    /// How many tree nodes this thread has skipped in comparisons, because both maps shared them.
    static SKIPS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Iter {
            links: self.links,
            stack: self.stack.clone(),
        }
    }
}

impl<'a, K, V> IntoIterator for &'a SharedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap { root: None, len: 0 }
    }
}

impl<K: Key + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        map.extend(entries);
        map
    }
}

impl<K: Key + Clone, V: Clone> Extend<(K, V)> for SharedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Borrow<Q>, Q: Key + ?Sized, V> ops::Index<&Q> for SharedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map has no such key")
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

#[cfg(test)]
mod tests;
