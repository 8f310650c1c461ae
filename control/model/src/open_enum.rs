//! The type of an enum field in a stored or transmitted message.
//!
//! Protobuf's enums are open: a later version of Skep can send a value that this version does not know. The
//! field keeps such a value, so a node stores and forwards it unchanged.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;

use bytes::{Buf, BufMut};
use prost::DecodeError;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::json::StringEnum;
use crate::prost_shim::encoding::{DecodeContext, WireType, int32, message};

/// An enum that derives [`prost::Enumeration`]. Its default variant must have the number 0.
pub trait ProtoEnum: Copy + Default + Into<i32> + TryFrom<i32> {}

impl<E: Copy + Default + Into<i32> + TryFrom<i32>> ProtoEnum for E {}

/// A variant of `E`, or a value of a later version. It is compared with variants by number.
///
/// Declare the field as `message, required` (see [`crate::prost_shim`]). It is encoded as a protobuf enum.
/// The number 0 is left out, unless `IS_OPTIONAL` is set.
#[derive(Clone, Copy, Default)]
pub struct OpenEnum<E, const IS_OPTIONAL: bool = false> {
    number: i32,
    variants: PhantomData<E>,
}

/// An enum field that can be absent. Declare it as `message, optional`.
pub type OptionalEnum<E> = Option<OpenEnum<E, true>>;

impl<E: ProtoEnum, const O: bool> OpenEnum<E, O> {
    /// Wraps a number from a message that was generated from a `.proto` file.
    pub fn from_number(number: i32) -> Self {
        Self {
            number,
            variants: PhantomData,
        }
    }

    /// Returns the variant, or `None` for a value that this version does not know.
    pub fn known(self) -> Option<E> {
        E::try_from(self.number).ok()
    }

    /// Returns the variant, or the default variant for a value that this version does not know.
    pub fn get(self) -> E {
        self.known().unwrap_or_default()
    }

    /// Resets the field. prost's derive macro calls this method.
    pub fn clear(&mut self) {
        self.number = 0;
    }

    /// Converts between an optional and a plain field.
    pub fn convert<const P: bool>(self) -> OpenEnum<E, P> {
        OpenEnum::from_number(self.number)
    }
}

impl<E: ProtoEnum, const O: bool> From<E> for OpenEnum<E, O> {
    fn from(variant: E) -> Self {
        Self::from_number(variant.into())
    }
}

impl<E, const O: bool> PartialEq for OpenEnum<E, O> {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl<E, const O: bool> Eq for OpenEnum<E, O> {}

impl<E, const O: bool> PartialOrd for OpenEnum<E, O> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E, const O: bool> Ord for OpenEnum<E, O> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.number.cmp(&other.number)
    }
}

impl<E: ProtoEnum, const O: bool> PartialEq<E> for OpenEnum<E, O> {
    fn eq(&self, variant: &E) -> bool {
        self.number == Into::<i32>::into(*variant)
    }
}

impl<E: ProtoEnum, const O: bool> PartialOrd<E> for OpenEnum<E, O> {
    fn partial_cmp(&self, variant: &E) -> Option<Ordering> {
        Some(self.number.cmp(&Into::<i32>::into(*variant)))
    }
}

impl<E, const O: bool> Hash for OpenEnum<E, O> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.number.hash(hasher);
    }
}

impl<E: ProtoEnum + fmt::Debug, const O: bool> fmt::Debug for OpenEnum<E, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.known() {
            Some(variant) => fmt::Debug::fmt(&variant, f),
            None => fmt::Debug::fmt(&self.number, f),
        }
    }
}

/// JSON has the variant's name. A value that this version does not know is written as the default.
impl<E: StringEnum, const O: bool> Serialize for OpenEnum<E, O> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.get().as_str())
    }
}

/// An unknown name is an error.
impl<'de, E: StringEnum, const O: bool> Deserialize<'de> for OpenEnum<E, O> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let variant = E::parse(&text).ok_or_else(|| D::Error::custom(E::error_message(&text)))?;
        Ok(Self::from(variant))
    }
}

impl<E, const IS_OPTIONAL: bool> message::Field for OpenEnum<E, IS_OPTIONAL> {
    fn is_absent(&self) -> bool {
        !IS_OPTIONAL && self.number == 0
    }

    fn encode_field(&self, tag: u32, buf: &mut impl BufMut) {
        if !self.is_absent() {
            int32::encode(tag, &self.number, buf);
        }
    }

    fn field_len(&self, tag: u32) -> usize {
        match self.is_absent() {
            true => 0,
            false => int32::encoded_len(tag, &self.number),
        }
    }

    fn merge_value(
        &mut self,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        int32::merge(wire_type, &mut self.number, buf, context)
    }
}

/// Defines a getter for each listed [`OpenEnum`] field of a message, and a setter if one is named.
macro_rules! enum_accessors {
    ($message:ident { $($field:ident $(/ $setter:ident)?: $variants:ty),+ $(,)? }) => {
        impl $message {$(
            /// Returns the field's variant, or the default for a value that this version does not know.
            pub fn $field(&self) -> $variants {
                self.$field.get()
            }

            $(pub fn $setter(&mut self, variant: $variants) {
                self.$field = variant.into();
            })?
        )+}
    };
}

pub(crate) use enum_accessors;

#[cfg(test)]
mod tests {
    use prost::{Enumeration, Message};

    use super::{OpenEnum, OptionalEnum};

    #[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
    #[repr(i32)]
    enum Size {
        Small = 0,
        Large = 200,
    }

    #[derive(PartialEq, Message)]
    #[prost(prost_path = "crate::prost_shim")]
    struct Typed {
        #[prost(message, required, tag = "1")]
        plain: OpenEnum<Size>,
        #[prost(message, optional, tag = "2")]
        optional: OptionalEnum<Size>,
    }

    /// The reference for the encoding: a message that declares the same fields as prost's `i32` enums.
    #[derive(Message)]
    struct Untyped {
        #[prost(enumeration = "Size", tag = "1")]
        plain: i32,
        #[prost(enumeration = "Size", optional, tag = "2")]
        optional: Option<i32>,
    }

    #[test]
    fn known_and_unknown_values_keep_their_bytes() {
        for plain in [0, 200, 7, -1] {
            for optional in [None, Some(0), Some(200), Some(7)] {
                let bytes = Untyped { plain, optional }.encode_to_vec();
                let typed = Typed::decode(bytes.as_slice()).unwrap();
                assert_eq!(typed.plain.number, plain);
                assert_eq!(typed.optional.map(|value| value.number), optional);
                assert_eq!(typed.encode_to_vec(), bytes);
                assert_eq!(typed.encoded_len(), bytes.len());
            }
        }
    }

    #[test]
    fn an_unknown_value_reads_as_the_default_and_keeps_its_order() {
        let medium = OpenEnum::<Size>::from_number(100);
        assert_eq!((medium.known(), medium.get()), (None, Size::Small));
        assert_ne!(medium, Size::Small);
        assert!(medium > Size::Small && medium < Size::Large);
        let large: OpenEnum<Size> = Size::Large.into();
        assert_eq!(format!("{medium:?} {large:?}"), "100 Large");
    }
}
