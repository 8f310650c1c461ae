//! An id type for each kind of object. Also generates ids, with the same length and characters as in Swarm.
//!
//! Raft and node numbers come from counters in the replicated state and are never reused.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;

use bytes::{Buf, BufMut};
use prost::DecodeError;
use serde::{Deserialize, Serialize};

use crate::prost_shim::encoding::{DecodeContext, WireType, message, string};

/// Defines id types. An id can be used and compared like a string, but cannot be converted to or compared
/// with an id of another type.
macro_rules! id_types {
    ($($(#[$doc:meta])* $name:ident,)+) => {$(
        $(#[$doc])*
        #[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(String);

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

        impl string::Text for $name {
            fn text(&self) -> &String {
                &self.0
            }

            fn text_mut(&mut self) -> &mut String {
                &mut self.0
            }
        }

        /// An empty id is left out, like an empty string.
        impl message::Field for $name {
            fn is_absent(&self) -> bool {
                self.is_empty()
            }

            fn encode_field(&self, tag: u32, buf: &mut impl BufMut) {
                if !self.is_empty() {
                    string::encode(tag, self, buf);
                }
            }

            fn field_len(&self, tag: u32) -> usize {
                if self.is_empty() { 0 } else { string::encoded_len(tag, self) }
            }

            fn merge_value(
                &mut self,
                wire_type: WireType,
                buf: &mut impl Buf,
                context: DecodeContext,
            ) -> Result<(), DecodeError> {
                string::merge(wire_type, self, buf, context)
            }
        }

        comparable!($name: &$name, str, &str, String);
    )+};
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

id_types! {
    /// The id of a node. Empty for no node, as in a task that is not assigned yet.
    NodeId,
    /// The id of a service.
    ServiceId,
    /// The id of a task.
    TaskId,
    /// The id of a network of the swarm. The Engine of each node has its own id for the same network.
    NetworkId,
    /// The id of a swarm.
    ClusterId,
    /// The id of a secret or a config.
    SecretOrConfigId,
    /// The id of a standalone container's attachment to a network.
    AttachmentId,
    /// The id of a floating IP.
    FloatingIpId,
    /// The id of a join token that was created with `skep swarm token`.
    JoinTokenId,
    /// The id of a volume's data. It stays the same when the data moves to another node.
    VolumeId,
    /// The id of a move of volumes.
    MoveId,
    /// The id of a backup, restore or other job on volumes.
    VolumeJobId,
    /// The id of a replication of volumes.
    ReplicationId,
    /// The id of a lease on volumes.
    LeaseId,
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
