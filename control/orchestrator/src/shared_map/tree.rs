//! The B-tree inside a `SharedMap`. A write copies the shared nodes on its path, and leaves all other nodes
//! shared.

use std::borrow::Borrow;
use std::sync::Arc;

/// The max number of children of a branch. A larger branch is split. A write copies one branch for each
/// level, so narrow branches make writes cheap.
const MAX_CHILDREN: usize = 16;

/// The leading bytes of a key, as integers.
pub type Prefix = (u64, u64);

/// A map key with a [`Prefix`]. A search first compares prefixes, which are contiguous in memory. It reads
/// the whole key only if the prefixes are equal.
pub trait Key: Ord {
    /// Returns the key's prefix. A smaller key must not have a greater prefix. A key and its borrowed form
    /// must have the same prefix.
    fn prefix(&self) -> Prefix;
}

impl Key for str {
    fn prefix(&self) -> Prefix {
        let mut bytes = [0; 16];
        let len = self.len().min(bytes.len());
        bytes[..len].copy_from_slice(&self.as_bytes()[..len]);
        let number = u128::from_be_bytes(bytes);
        ((number >> 64) as u64, number as u64)
    }
}

impl Key for String {
    fn prefix(&self) -> Prefix {
        self.as_str().prefix()
    }
}

#[derive(Clone)]
pub enum Node<K, V> {
    Entry(K, V),
    /// An inner node, with at least one child link. The links are sorted. All entries of a tree have the same
    /// depth.
    Branch(Vec<Link<K, V>>),
}

pub struct Link<K, V> {
    /// The prefix of the last key below this link.
    pub last: Prefix,
    pub node: Arc<Node<K, V>>,
}

impl<K, V> Clone for Link<K, V> {
    fn clone(&self) -> Self {
        Link {
            last: self.last,
            node: self.node.clone(),
        }
    }
}

impl<K, V> Link<K, V> {
    pub fn branch(links: Vec<Link<K, V>>) -> Link<K, V> {
        Link {
            last: links[links.len() - 1].last,
            node: Arc::new(Node::Branch(links)),
        }
    }

    /// The children of a branch. An entry has none.
    pub fn children(&self) -> &[Link<K, V>] {
        match &*self.node {
            Node::Entry(..) => &[],
            Node::Branch(links) => links,
        }
    }

    pub fn last_entry(&self) -> (&K, &V) {
        match &*self.node {
            Node::Entry(key, value) => (key, value),
            Node::Branch(links) => links[links.len() - 1].last_entry(),
        }
    }
}

/// Returns the position of the first link whose subtree has a key greater than or equal to `key`.
pub fn position<K: Borrow<Q>, V, Q: Ord + ?Sized>(links: &[Link<K, V>], prefix: Prefix, key: &Q) -> usize {
    let first = links.iter().take_while(|link| link.last < prefix).count();
    let is_before = |link: &&Link<K, V>| link.last == prefix && link.last_entry().0.borrow() < key;
    first + links[first..].iter().take_while(is_before).count()
}

/// Adds an entry. If an entry with the same key exists, replaces it and returns the old entry. The caller
/// must split `links` if it has grown too long.
pub fn insert<K: Ord + Clone, V: Clone>(
    links: &mut Vec<Link<K, V>>,
    entry: Link<K, V>,
) -> Option<Link<K, V>> {
    let at = position(links, entry.last, entry.last_entry().0);
    let near = at.min(links.len().saturating_sub(1));
    let Some(Node::Branch(below)) = links.get_mut(near).and_then(branch_mut) else {
        if links
            .get(at)
            .is_some_and(|old| old.last_entry().0 == entry.last_entry().0)
        {
            return Some(std::mem::replace(&mut links[at], entry));
        }
        links.reserve_exact(1);
        links.insert(at, entry);
        return None;
    };
    let old = insert(below, entry);
    let upper = (below.len() > MAX_CHILDREN).then(|| below.split_off(MAX_CHILDREN / 2));
    links[near].last = below[below.len() - 1].last;
    if let Some(upper) = upper {
        links.insert(near + 1, Link::branch(upper));
    }
    old
}

/// Removes and returns the entry with this key, which must exist.
pub fn remove<K, V, Q>(links: &mut Vec<Link<K, V>>, prefix: Prefix, key: &Q) -> Link<K, V>
where
    K: Borrow<Q> + Clone,
    V: Clone,
    Q: Ord + ?Sized,
{
    let at = position(links, prefix, key);
    let Some(Node::Branch(below)) = branch_mut(&mut links[at]) else {
        return links.remove(at);
    };
    let entry = remove(below, prefix, key);
    match below.last().map(|link| link.last) {
        Some(last) => links[at].last = last,
        None => drop(links.remove(at)),
    }
    if let Some([left, right]) = links.get(at..at + 2)
        && left.children().len() + right.children().len() <= MAX_CHILDREN / 2
    {
        links[at] = Link::branch([left.children(), right.children()].concat());
        links.remove(at + 1);
    }
    entry
}

/// Returns the branch for writing, after copying it if it is shared. Returns `None` if the node is an entry.
fn branch_mut<K: Clone, V: Clone>(link: &mut Link<K, V>) -> Option<&mut Node<K, V>> {
    matches!(*link.node, Node::Branch(_)).then(|| Arc::make_mut(&mut link.node))
}

/// Collects mutable references to all values below `links` in `values`. Copies every shared node on the way.
pub fn values_mut<'a, K: Clone, V: Clone>(links: &'a mut [Link<K, V>], values: &mut Vec<&'a mut V>) {
    for link in links {
        match Arc::make_mut(&mut link.node) {
            Node::Entry(_, value) => values.push(value),
            Node::Branch(below) => values_mut(below, values),
        }
    }
}
