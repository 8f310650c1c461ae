//! Reads protobuf messages field by field, and remembers each field that is set but was not read.
//!
//! A generated decoder would skip unknown fields. A setting of a newer Docker Engine would then be lost
//! without a warning.

use prost::encoding::decode_varint;
use skep_model::{Labels, Nanos, OpenEnum, ProtoEnum};

/// A problem that a reader found in a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FieldIssue {
    /// The path of a field that is set but unknown to the reader.
    Unknown(String),
    /// The path of a field that is invalid, or has a value that the reader does not know.
    Unreadable(String),
    /// The name of a feature that Skep does not support.
    Unsupported(&'static str),
}

#[derive(Clone, Copy)]
enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// The fields of a message that were not read yet. An absent field reads as zero or empty, as in proto3.
#[derive(Default)]
pub struct Message<'a> {
    fields: Vec<(u64, Value<'a>)>,
    issues: Vec<FieldIssue>,
}

/// Reads a complete message with `reader`.
pub fn read<'a, T>(bytes: &'a [u8], reader: impl FnOnce(&mut Message<'a>) -> T) -> (T, Vec<FieldIssue>) {
    let mut message = Message::parse(bytes).unwrap_or_else(|| Message {
        fields: Vec::new(),
        issues: vec![FieldIssue::Unreadable("all fields".to_string())],
    });
    let value = reader(&mut message);
    let is_set = |(_, value): &&(u64, Value)| !matches!(value, Value::Number(0) | Value::Bytes([]));
    let unknown = message.fields.iter().filter(is_set);
    let unknown = unknown.map(|(tag, _)| FieldIssue::Unknown(format!("field {tag}")));
    message.issues.extend(unknown);
    message.issues.dedup();
    (value, message.issues)
}

impl<'a> Message<'a> {
    /// Returns `None` if the bytes are not a valid protobuf message.
    pub fn parse(mut bytes: &'a [u8]) -> Option<Message<'a>> {
        let mut message = Message::default();
        while !bytes.is_empty() {
            let key = decode_varint(&mut bytes).ok()?;
            let value = match key & 7 {
                0 => Value::Number(decode_varint(&mut bytes).ok()?),
                1 => Value::Number(u64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?)),
                2 => {
                    let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
                    Value::Bytes(bytes.split_off(..length)?)
                }
                5 => Value::Number(u32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?).into()),
                _ => return None,
            };
            message.fields.push((key >> 3, value));
        }
        Some(message)
    }

    pub fn has(&self, tag: u64) -> bool {
        self.fields.iter().any(|(field_tag, _)| *field_tag == tag)
    }

    /// Whether any field was not read.
    pub fn has_unread(&self) -> bool {
        !self.fields.is_empty()
    }

    /// Marks these fields as read, without using their content.
    pub fn skip(&mut self, tags: &[u64]) {
        self.fields.retain(|(tag, _)| !tags.contains(tag));
    }

    /// Marks all remaining fields as read. Use this only for observed state, never for settings.
    pub fn skip_rest(&mut self) {
        self.fields.clear();
    }

    /// Records that the message uses a feature that Skep does not support.
    pub fn mark_unsupported(&mut self, feature: &'static str) {
        self.issues.push(FieldIssue::Unsupported(feature));
    }

    /// Records the feature as unsupported if the field is present.
    pub fn mark_unsupported_if_set(&mut self, tag: u64, feature: &'static str) {
        if !self.take(tag).is_empty() {
            self.mark_unsupported(feature);
        }
    }

    /// Records a field whose value is ignored. Unlike an unreadable field, it does not make the object unusable.
    pub fn mark_unknown(&mut self, tag: u64) {
        self.issues.push(FieldIssue::Unknown(format!("field {tag}")));
    }

    pub fn mark_unreadable(&mut self, tag: u64) {
        self.issues.push(FieldIssue::Unreadable(format!("field {tag}")));
    }

    fn take(&mut self, tag: u64) -> Vec<Value<'a>> {
        let taken = self.fields.extract_if(.., |(field_tag, _)| *field_tag == tag);
        taken.map(|(_, value)| value).collect()
    }

    pub fn uint64(&mut self, tag: u64) -> u64 {
        match self.take(tag).pop() {
            None => 0,
            Some(Value::Number(number)) => number,
            Some(Value::Bytes(_)) => {
                self.mark_unreadable(tag);
                0
            }
        }
    }

    /// Reads an `int64` or an `int32`.
    pub fn int64(&mut self, tag: u64) -> i64 {
        self.uint64(tag).cast_signed()
    }

    pub fn uint32(&mut self, tag: u64) -> u32 {
        u32::try_from(self.uint64(tag)).unwrap_or_else(|_| {
            self.mark_unreadable(tag);
            0
        })
    }

    pub fn flag(&mut self, tag: u64) -> bool {
        self.uint64(tag) != 0
    }

    /// Reads an enum. `values` lists Skep's value for each of swarmkit's numbers, starting at 0.
    pub fn enumeration<T: ProtoEnum>(&mut self, tag: u64, values: &[T]) -> OpenEnum<T> {
        let value = usize::try_from(self.uint64(tag))
            .ok()
            .and_then(|at| values.get(at));
        value.copied().map(OpenEnum::from).unwrap_or_else(|| {
            self.mark_unreadable(tag);
            OpenEnum::default()
        })
    }

    /// Reads all values of a repeated field of bytes or messages.
    pub fn all_bytes(&mut self, tag: u64) -> Vec<&'a [u8]> {
        let mut all = Vec::new();
        for value in self.take(tag) {
            match value {
                Value::Bytes(bytes) => all.push(bytes),
                Value::Number(_) => self.mark_unreadable(tag),
            }
        }
        all
    }

    pub fn bytes(&mut self, tag: u64) -> &'a [u8] {
        self.all_bytes(tag).pop().unwrap_or_default()
    }

    pub fn strings(&mut self, tag: u64) -> Vec<String> {
        let all = self.all_bytes(tag).into_iter();
        let texts: Result<_, _> = all.map(|bytes| String::from_utf8(bytes.to_vec())).collect();
        texts.unwrap_or_else(|_| {
            self.mark_unreadable(tag);
            Vec::new()
        })
    }

    pub fn string(&mut self, tag: u64) -> String {
        self.strings(tag).pop().unwrap_or_default()
    }

    /// Reads a repeated message. `name` becomes part of the field paths in issues.
    pub fn list<T>(&mut self, tag: u64, name: &str, mut reader: impl FnMut(&mut Message<'a>) -> T) -> Vec<T> {
        let all = self.all_bytes(tag).into_iter();
        all.map(|bytes| self.inner(bytes, name, &mut reader)).collect()
    }

    pub fn optional<T>(
        &mut self,
        tag: u64,
        name: &str,
        reader: impl FnOnce(&mut Message<'a>) -> T,
    ) -> Option<T> {
        let bytes = self.all_bytes(tag).pop()?;
        Some(self.inner(bytes, name, reader))
    }

    /// Reads a nested message. An absent message reads as empty.
    pub fn message<T>(&mut self, tag: u64, name: &str, reader: impl FnOnce(&mut Message<'a>) -> T) -> T {
        let bytes = self.bytes(tag);
        self.inner(bytes, name, reader)
    }

    /// Like [`Message::message`], but skips the fields that `reader` does not read. Use this only for
    /// observed state, never for settings.
    pub fn partial_message<T>(
        &mut self,
        tag: u64,
        name: &str,
        reader: impl FnOnce(&mut Message<'a>) -> T,
    ) -> T {
        self.message(tag, name, |message| {
            let value = reader(message);
            message.skip_rest();
            value
        })
    }

    fn inner<T>(&mut self, bytes: &'a [u8], name: &str, reader: impl FnOnce(&mut Message<'a>) -> T) -> T {
        let (value, issues) = read(bytes, reader);
        self.issues.extend(issues.into_iter().map(|issue| match issue {
            FieldIssue::Unknown(path) => FieldIssue::Unknown(format!("{name}, {path}")),
            FieldIssue::Unreadable(path) => FieldIssue::Unreadable(format!("{name}, {path}")),
            unsupported => unsupported,
        }));
        value
    }

    /// Reads a `map<string, string>`.
    pub fn labels(&mut self, tag: u64) -> Labels {
        let pairs = self.list(tag, "a map", |pair| (pair.string(1), pair.string(2)));
        pairs.into_iter().collect()
    }

    /// Reads a `google.protobuf.Duration` or `Timestamp`.
    pub fn nanos(&mut self, tag: u64) -> Option<Nanos> {
        self.optional(tag, "a time", |time| {
            let seconds_in_nanos = time.int64(1).saturating_mul(1_000_000_000);
            seconds_in_nanos.saturating_add(time.int64(2))
        })
    }

    /// Reads a message that wraps one number in field 1: `Int64Value`, `BoolValue` or swarmkit's `Version`.
    pub fn wrapped(&mut self, tag: u64) -> Option<u64> {
        self.optional(tag, "a number", |wrapper| wrapper.uint64(1))
    }
}
