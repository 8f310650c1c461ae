//! The id types of nodes, services, tasks and networks. Also generates the ids of all objects, with the same
//! length and characters as in Swarm.
//!
//! Raft and node numbers come from counters in the replicated state and are never reused.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

/// Defines an id type. An id can be used and compared like a string, but cannot be converted to or compared
/// with an id of another type.
macro_rules! id_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub(crate) String);

        impl $name {
            /// The empty id, which means "none".
            pub const NONE: &Self = &Self::new();

            pub const fn new() -> Self {
                Self(String::new())
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }

            pub fn is_empty(&self) -> bool {
                self.0.is_empty()
            }

            pub fn clear(&mut self) {
                self.0.clear();
            }
        }

        impl Deref for $name {
            type Target = str;

            fn deref(&self) -> &str {
                &self.0
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl From<String> for $name {
            fn from(id: String) -> Self {
                Self(id)
            }
        }

        impl From<&str> for $name {
            fn from(id: &str) -> Self {
                Self(id.to_string())
            }
        }

        impl From<$name> for String {
            fn from(id: $name) -> String {
                id.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }

        comparable!($name: &$name, str, &str, String);
    };
}

/// Implements `==` between an id type and each other type, in both directions.
macro_rules! comparable {
    ($name:ty: $($other:ty),+) => {$(
        impl PartialEq<$other> for $name {
            fn eq(&self, other: &$other) -> bool {
                self[..] == other[..]
            }
        }

        impl PartialEq<$name> for $other {
            fn eq(&self, other: &$name) -> bool {
                self[..] == other[..]
            }
        }
    )+};
}

id_type! {
    /// The id of a node. Empty for no node, as in a task that is not assigned yet.
    NodeId
}

id_type! {
    /// The id of a service.
    ServiceId
}

id_type! {
    /// The id of a task.
    TaskId
}

id_type! {
    /// The id of a network of the swarm. The Engine of each node has its own id for the same network.
    NetworkId
}

/// The id of a Raft member. Ids are never reused: a wiped manager that joins again gets a new one.
pub type RaftId = u64;

/// Length of an object id.
pub const ID_LEN: usize = 25;
const ALPHABET: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// An object id made from 16 random bytes.
pub fn object_id(random: [u8; 16]) -> String {
    let mut value = u128::from_be_bytes(random);
    let mut text = [b'0'; ID_LEN];
    for digit in text.iter_mut().rev() {
        *digit = ALPHABET[(value % 36) as usize];
        value /= 36;
    }
    text.iter().map(|&b| b as char).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_written_like_strings() {
        let id = NodeId::from("a");
        assert_eq!(format!("{id:>3} {id:?}"), r#"  a "a""#);
        assert_eq!(serde_json::to_string(&id).unwrap(), r#""a""#);
    }

    #[test]
    fn ids_have_swarm_form() {
        assert_eq!(object_id([0; 16]), "0".repeat(25));
        assert_eq!(object_id([255; 16]), "f5lxx1zz5pnorynqglhzmsp33");
        assert_ne!(object_id([1; 16]), object_id([2; 16]));
    }
}
