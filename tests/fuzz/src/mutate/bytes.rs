//! Changes a packet: its bits, its numbers in network byte order, and its length.

use super::source::Source;

pub fn change(source: &mut Source<'_>, input: &mut Vec<u8>, donor: &[u8]) {
    // Headers come first and matter most.
    let reach = if source.one_in(2) {
        input.len().min(96)
    } else {
        input.len()
    };
    let at = source.below(reach);
    let end = (at + 1 + source.below(16)).min(input.len());
    match source.below(16) {
        0 => input.truncate(at),
        1 => drop(input.drain(at..end)),
        2 => {
            let chunk = input[at..end].repeat(source.repeats(end - at));
            input.splice(at..end, chunk);
        }
        3 => {
            let chunk = &donor[source.below(donor.len())..];
            input.splice(at..at, chunk.iter().copied().take(1 + source.below(64)));
        }
        4 => overwrite(input, at, source.word().as_bytes()),
        // A packet of the same kind has the same field at this place.
        5..=7 => overwrite(input, at, donor.get(at..end).unwrap_or_default()),
        8 | 9 => overwrite(input, at, &[source.below(256) as u8]),
        10 => overwrite(input, at, &[0xff; 8]),
        11 => {
            if let Some(byte) = input.get_mut(at) {
                *byte ^= 1 << source.below(8);
            }
        }
        _ => {
            let width = *source.pick(&[1, 1, 2, 2, 4, 8]);
            let field = input.iter().skip(at).take(width);
            let near = field.fold(0, |number, byte| (number << 8) | i128::from(*byte));
            overwrite(input, at, &source.number(near).to_be_bytes()[16 - width..]);
        }
    }
}

fn overwrite(input: &mut Vec<u8>, at: usize, bytes: &[u8]) {
    let end = (at + bytes.len()).min(input.len());
    input.splice(at..end, bytes.iter().copied());
}
