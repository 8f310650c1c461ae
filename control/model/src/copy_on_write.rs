//! A copy-on-write wrapper for large fields of records, such as the spec of a task. It saves memory and
//! copying, because the tasks of a service have equal specs, and each status change clones the task.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType};
use prost::{DecodeError, Message};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A copy-on-write `T`, with the same protobuf and JSON forms as `T`. Clones share the value until one of
/// them writes to it.
#[derive(Clone, Default)]
pub struct Shared<T>(Arc<Inner<T>>);

#[derive(Clone, Default)]
struct Inner<T> {
    value: T,
    /// The cached protobuf encoding of `value`. A snapshot writes these bytes once for each task.
    encoded: OnceLock<Box<[u8]>>,
}

impl<T: Message> Shared<T> {
    fn encoded(&self) -> &[u8] {
        self.0.encoded.get_or_init(|| self.0.value.encode_to_vec().into())
    }
}

impl<T: PartialEq> Shared<T> {
    /// Shares the allocation of `other` if both values are equal.
    pub fn share_with(&mut self, other: &Shared<T>) {
        if self == other {
            self.0 = other.0.clone();
        }
    }
}

impl<T> From<T> for Shared<T> {
    fn from(value: T) -> Self {
        Shared(Arc::new(Inner {
            value,
            encoded: OnceLock::new(),
        }))
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.value
    }
}

impl<T: Clone> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut T {
        let inner = Arc::make_mut(&mut self.0);
        inner.encoded.take();
        &mut inner.value
    }
}

impl<T: PartialEq> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || **self == **other
    }
}

impl<T: fmt::Debug> fmt::Debug for Shared<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}

impl<T: Message + Clone> Message for Shared<T> {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        buf.put_slice(self.encoded());
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        T::merge_field(self, tag, wire_type, buf, context)
    }

    fn encoded_len(&self) -> usize {
        self.encoded().len()
    }

    fn clear(&mut self) {
        T::clear(self);
    }
}

impl<T: Serialize> Serialize for Shared<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        T::serialize(self, serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Shared<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(Shared::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_changes_the_encoding_of_only_that_clone() {
        let first = Shared::from(1_u32);
        let mut second = first.clone();
        for value in 1..4_u32 {
            assert_eq!(second.encode_to_vec(), value.encode_to_vec());
            *second += 1;
        }
        assert_eq!(first.encode_to_vec(), 1_u32.encode_to_vec());
    }
}
