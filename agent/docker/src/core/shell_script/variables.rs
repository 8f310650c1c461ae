//! The variables of a shell script, and how sure their values are.

use std::collections::{BTreeMap, BTreeSet};

/// Stands in a word for text that only the running script knows, such as the output of a command.
pub const UNKNOWN: char = '\0';

/// The shell or the container's runtime sets these, and those that begin with `BASH`.
const AUTOMATIC: [&str; 7] = ["EUID", "HOME", "PPID", "PWD", "RANDOM", "UID", "USER"];

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Variables {
    values: BTreeMap<String, String>,
    /// The variables that a branch sets, if it runs.
    guessed: BTreeSet<String>,
    /// Whether the script has run a command that can set any variable.
    pub is_tainted: bool,
}

impl<'a> FromIterator<(&'a str, &'a str)> for Variables {
    fn from_iter<T: IntoIterator<Item = (&'a str, &'a str)>>(pairs: T) -> Variables {
        let pairs = pairs
            .into_iter()
            .map(|(name, value)| (name.to_string(), value.to_string()));
        Variables {
            values: pairs.collect(),
            ..Variables::default()
        }
    }
}

impl Variables {
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// About the number of bytes that a clone copies.
    pub fn size(&self) -> usize {
        let sizes = self.values.iter().map(|(name, value)| name.len() + value.len());
        sizes.sum::<usize>() + (self.values.len() + self.guessed.len()) * size_of::<[String; 2]>()
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.values.insert(name.to_string(), value.to_string());
    }

    /// Handles an assignment that may not run. It counts if it supplies a default, or extends the value.
    pub fn guess(&mut self, name: &str, value: &str) {
        self.guessed.insert(name.to_string());
        if self.get(name).is_none_or(|old| value.starts_with(old)) {
            self.set(name, value);
        }
    }

    /// Whether [`Self::get`] returns what the running script sees.
    pub fn is_certain(&self, name: &str) -> bool {
        let is_automatic = AUTOMATIC.contains(&name) || name.starts_with("BASH") || ["", "0"].contains(&name);
        !self.is_tainted && !self.guessed.contains(name) && (!is_automatic || self.get(name).is_some())
    }
}
