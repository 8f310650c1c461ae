//! The *ledger* lists the images that only Skep has brought to this node, and which it may therefore remove. An
//! image leaves the ledger for good once a user pulls, loads or tags it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use skep_model::Timestamp;
use skep_model::image_name::repository;

pub type Tags = BTreeSet<String>;
/// The Engine's images, by id.
pub type Listing = BTreeMap<String, Tags>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Ledger {
    /// By image id.
    images: BTreeMap<String, Entry>,
    /// The names of the pulls in flight. The Engine changes their images before the ledger does.
    #[serde(skip)]
    pulling: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Entry {
    /// The names under which Skep has pulled the image.
    names: BTreeSet<String>,
    /// The image's tags after the last of those pulls.
    tags: Tags,
    pulled_at: Timestamp,
    /// `None` for a spare copy, which no task has used.
    used_at: Option<Timestamp>,
}

impl Entry {
    fn is_among(&self, pulling: &[String]) -> bool {
        let mut names = self.names.iter();
        names.any(|name| pulling.iter().any(|other| repository(other) == repository(name)))
    }
}

impl Ledger {
    pub fn begin_pull(&mut self, name: &str) {
        self.pulling.push(name.to_string());
    }

    pub fn end_pull(&mut self, name: &str) {
        if let Some(index) = self.pulling.iter().position(|other| other == name) {
            self.pulling.swap_remove(index);
        }
    }

    /// Records a pull. `before` has the images from before it.
    pub fn record(&mut self, before: &Listing, name: &str, id: String, tags: Tags, now: Timestamp) {
        if self.images.contains_key(&id) || !before.contains_key(&id) {
            let entry = self.images.entry(id).or_default();
            entry.names.insert(name.to_string());
            (entry.tags, entry.pulled_at) = (tags, now);
        }
    }

    /// Drops the images that are gone, and those with a user's tag. `at` is from before the listing.
    pub fn sync(&mut self, listing: &Listing, at: Timestamp) {
        self.images.retain(|id, entry| {
            let is_own = listing.get(id).is_some_and(|tags| tags.is_subset(&entry.tags));
            is_own || entry.pulled_at >= at || entry.is_among(&self.pulling)
        });
    }

    /// Drops an image that was pulled, loaded or tagged at the time `at`, unless Skep did that.
    pub fn on_event(&mut self, id: &str, at: Timestamp) {
        let is_foreign = |entry: &Entry| at > entry.pulled_at && !entry.is_among(&self.pulling);
        if self.images.get(id).is_some_and(is_foreign) {
            self.images.remove(id);
        }
    }

    pub fn mark_used(&mut self, names: &BTreeSet<&str>, now: Timestamp) {
        for entry in self.images.values_mut() {
            if entry.names.iter().any(|name| names.contains(name.as_str())) {
                entry.used_at = Some(now);
            }
        }
    }

    pub fn repositories(&self) -> BTreeSet<String> {
        let names = self.images.values().flat_map(|entry| &entry.names);
        names.map(|name| repository(name).to_string()).collect()
    }

    /// The ids of the images that were pulled before `at`: spare copies first, and then the least recently used.
    pub fn removal_order(&self, at: Timestamp) -> Vec<String> {
        let mut images = Vec::from_iter(self.images.iter().filter(|(_, entry)| entry.pulled_at < at));
        images.sort_by_key(|(_, entry)| (entry.used_at, entry.pulled_at));
        images.into_iter().map(|(id, _)| id.clone()).collect()
    }

    /// Whether the image, which now has these tags, is still only Skep's, and is not among the `wanted` names.
    pub fn may_remove(&self, id: &str, tags: &Tags, wanted: &BTreeSet<&str>) -> bool {
        self.images.get(id).is_some_and(|entry| {
            // A tag that has moved on no longer names this image.
            let is_wanted =
                |name: &String| wanted.contains(name.as_str()) && (name.contains('@') || !tags.is_empty());
            tags.is_subset(&entry.tags) && !entry.names.iter().any(is_wanted)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tags(text: &str) -> Tags {
        text.split_whitespace().map(String::from).collect()
    }

    fn listing(images: &[(&str, &str)]) -> Listing {
        images
            .iter()
            .map(|(id, text)| (id.to_string(), tags(text)))
            .collect()
    }

    /// Pulls `web:ID` for each id, at the times 1, 2 and so on.
    fn pulled(ids: &[&str]) -> Ledger {
        let mut ledger = Ledger::default();
        for (now, id) in (1..).zip(ids) {
            let name = format!("web:{id}");
            ledger.record(
                &listing(&[("users", "")]),
                &name,
                id.to_string(),
                tags(&name),
                now,
            );
        }
        ledger
    }

    #[test]
    fn spare_copies_go_first_and_then_the_least_recently_used() {
        let mut ledger = pulled(&["recent", "old", "users", "spare", "fresh"]);
        ledger.mark_used(&["web:old", "web:recent"].into(), 10);
        ledger.mark_used(&["web:recent"].into(), 20);
        assert_eq!(ledger.removal_order(5), ["spare", "old", "recent"]);
    }

    #[test]
    fn an_image_that_a_user_has_touched_is_never_removed() {
        let mut ledger = pulled(&["tagged", "pulled", "gone", "moved", "own", "new"]);
        ledger.on_event("pulled", 9);
        ledger.on_event("own", 5);
        let images = [
            ("tagged", "web:tagged mine:1"),
            ("pulled", "web:pulled"),
            ("moved", ""),
            ("own", "web:own"),
        ];
        ledger.sync(&listing(&images), 6);
        assert_eq!(ledger.removal_order(99), ["moved", "own", "new"]);
        let none = BTreeSet::new();
        assert!(ledger.may_remove("own", &tags("web:own"), &none));
        assert!(!ledger.may_remove("own", &tags("web:own mine:1"), &none));
        assert!(!ledger.may_remove("own", &tags("web:own"), &["web:own"].into()));
        assert!(ledger.may_remove("moved", &tags(""), &["web:moved"].into()));
    }

    #[test]
    fn a_pull_in_flight_is_not_mistaken_for_a_users() {
        let mut ledger = pulled(&["1"]);
        ledger.begin_pull("docker.io/library/web:latest");
        ledger.on_event("1", 9);
        ledger.sync(&listing(&[("1", "web:1 web:latest")]), 9);
        assert_eq!(ledger.removal_order(99), ["1"]);
        ledger.end_pull("docker.io/library/web:latest");
        ledger.on_event("1", 9);
        assert!(ledger.removal_order(99).is_empty());
    }

    #[test]
    fn the_stored_form_is_read() {
        let stored = r#"{"images":{"1":{"names":["web:1"],"tags":["web:1"],"pulled_at":1,"used_at":null}}}"#;
        assert_eq!(serde_json::from_str::<Ledger>(stored).unwrap(), pulled(&["1"]));
    }
}
