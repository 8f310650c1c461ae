//! Changes one field of a protobuf message, and corrects the lengths around the field. The wire format alone
//! says enough for that (<https://protobuf.dev/programming-guides/encoding/>), so no schema is needed.

use super::source::Source;
use super::{bytes, text};

#[derive(Clone)]
struct Field {
    tag: u64,
    value: Value,
}

#[derive(Clone)]
enum Value {
    Varint(u64),
    /// The wire type, and 4 or 8 bytes.
    Fixed(u64, Vec<u8>),
    /// A text, bytes or a message.
    Delimited(Vec<u8>),
}

/// `donor` is a similar message. Its fields may be copied to the same place.
pub fn change(source: &mut Source<'_>, input: &mut Vec<u8>, donor: &[u8]) {
    let Some(mut fields) = parse(input) else {
        return bytes::change(source, input, donor);
    };
    let donor_fields = parse(donor).unwrap_or_default();
    let at = source.below(fields.len());
    match source.below(24) {
        0 if !donor_fields.is_empty() => fields.insert(at, source.pick(&donor_fields).clone()),
        _ if fields.is_empty() => fields.push(new_field(source)),
        1 => fields.push(new_field(source)),
        2 => drop(fields.remove(at)),
        3 => {
            let count = source.repeats(8 * encode(&fields[at..=at]).len());
            fields.extend(vec![fields[at].clone(); count]);
        }
        _ => {
            let field = &mut fields[at];
            let similar = donor_fields.iter().find_map(|other| match &other.value {
                Value::Delimited(bytes) if other.tag == field.tag => Some(bytes.as_slice()),
                _ => None,
            });
            change_value(source, &mut field.value, similar.unwrap_or_default());
        }
    }
    *input = encode(&fields);
}

fn change_value(source: &mut Source<'_>, value: &mut Value, donor: &[u8]) {
    match value {
        Value::Varint(number) => *number = source.number(i128::from(*number)) as u64,
        Value::Fixed(_, bytes) => *bytes = source.number(0).to_le_bytes()[..bytes.len()].to_vec(),
        Value::Delimited(bytes) => match std::str::from_utf8(bytes) {
            // A message almost always has a control character: a small tag, or a short length.
            Ok(text) if !text.starts_with('\n') && !text.contains(|c: char| c < ' ' && c != '\n') => {
                *bytes = text::change(source, text).into_bytes();
            }
            _ => change(source, bytes, donor),
        },
    }
}

/// A field that the message may have left out because it had its default value.
fn new_field(source: &mut Source<'_>) -> Field {
    let value = match source.below(3) {
        0 => Value::Delimited(source.word().into_bytes()),
        _ => Value::Varint(source.number(0) as u64),
    };
    let tag = 1 + source.below(16) as u64;
    Field { tag, value }
}

fn parse(mut bytes: &[u8]) -> Option<Vec<Field>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let key = read_varint(&mut bytes)?;
        let value = match key & 7 {
            0 => Value::Varint(read_varint(&mut bytes)?),
            1 => Value::Fixed(1, bytes.split_off(..8)?.to_vec()),
            2 => {
                let length = usize::try_from(read_varint(&mut bytes)?).ok()?;
                Value::Delimited(bytes.split_off(..length)?.to_vec())
            }
            5 => Value::Fixed(5, bytes.split_off(..4)?.to_vec()),
            _ => return None,
        };
        fields.push(Field { tag: key >> 3, value });
    }
    Some(fields)
}

fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let last = bytes.iter().take(10).position(|byte| *byte < 0x80)?;
    let groups = bytes.split_off(..=last)?.iter().rev();
    Some(groups.fold(0, |number, byte| (number << 7) | u64::from(byte & 0x7f)))
}

fn encode(fields: &[Field]) -> Vec<u8> {
    let mut out = Vec::new();
    for Field { tag, value } in fields {
        match value {
            Value::Varint(number) => {
                write_varint(&mut out, tag << 3);
                write_varint(&mut out, *number);
            }
            Value::Fixed(kind, bytes) => {
                write_varint(&mut out, (tag << 3) | kind);
                out.extend(bytes);
            }
            Value::Delimited(bytes) => {
                write_varint(&mut out, (tag << 3) | 2);
                write_varint(&mut out, bytes.len() as u64);
                out.extend(bytes);
            }
        }
    }
    out
}

fn write_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}
