//! Makes a new input from known ones. The files in `mutate/` keep the input's structure, so that most inputs
//! pass the parser and reach the code behind it.

mod bytes;
mod json;
mod protobuf;
mod source;
mod text;

use skep_sim::SeededRng;

use source::Source;

/// The longest input, in bytes.
const MAX_INPUT_LEN: usize = 64 << 10;

/// How a target's inputs are built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A packet with numbers in network byte order.
    Bytes,
    /// Lines, such as labels or headers. If a line ends with a JSON object after a space, the object is
    /// changed as JSON.
    Text,
    /// A protobuf message.
    Protobuf,
}

/// Returns one of the `known` inputs after a few changes. `words` is the target's dictionary.
pub fn mutate(format: Format, known: &[Vec<u8>], words: &[String], chance: &mut SeededRng) -> Vec<u8> {
    let mut source = Source::new(chance, words);
    let mut input = source.pick(known).clone();
    for _ in 0..*source.pick(&[1, 1, 2, 2, 3, 4, 8]) {
        let donor = source.pick(known);
        match format {
            Format::Bytes => bytes::change(&mut source, &mut input, donor),
            // The parser itself must see broken input, too.
            _ if source.one_in(30) => bytes::change(&mut source, &mut input, donor),
            Format::Text => {
                let text = String::from_utf8_lossy(&input);
                let donor = String::from_utf8_lossy(donor);
                input = change_lines(&mut source, &text, &donor).into_bytes();
            }
            Format::Protobuf => protobuf::change(&mut source, &mut input, donor),
        }
        input.truncate(MAX_INPUT_LEN);
    }
    input
}

fn change_lines(source: &mut Source<'_>, input: &str, donor: &str) -> String {
    let mut lines: Vec<String> = input.split('\n').map(String::from).collect();
    let donor_lines: Vec<&str> = donor.split('\n').collect();
    let at = source.below(lines.len());
    match source.below(14) {
        0 => drop(lines.remove(at)),
        1 => lines.insert(source.below(lines.len()), lines[at].clone()),
        2 => lines.insert(at + 1, source.pick(&donor_lines).to_string()),
        3 => lines.extend(donor_lines.iter().map(ToString::to_string)),
        4 | 5 if !input.contains(" {\"") => lines.insert(at + 1, source.word()),
        _ => {
            // A long line has more to change than a short one.
            let other = source.below(lines.len());
            let at = std::cmp::max_by_key(at, other, |at| lines[*at].len());
            lines[at] = change_line(source, &lines[at], &donor_lines);
        }
    }
    lines.join("\n")
}

fn change_line(source: &mut Source<'_>, line: &str, donor: &[&str]) -> String {
    let Some((head, mut value)) = json::split(line) else {
        return text::change(source, line);
    };
    if source.one_in(12) {
        return format!("{} {value}", text::change(source, head));
    }
    let mut donors = donor.iter().filter_map(|line| json::split(line));
    let similar = donors.find(|(other, _)| other.get(..10) == head.get(..10));
    let similar = similar.map_or_else(|| value.clone(), |(_, value)| value);
    json::change(source, &mut value, &similar);
    format!("{head} {value}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mutations(format: Format, input: &[u8], words: &[&str]) -> Vec<Vec<u8>> {
        let words: Vec<String> = words.iter().map(ToString::to_string).collect();
        let mut chance = SeededRng::new(1);
        let known = [input.to_vec()];
        Vec::from_iter((0..2000).map(|_| mutate(format, &known, &words, &mut chance)))
    }

    #[test]
    fn json_mutations_are_mostly_valid_and_use_limits_and_dictionary() {
        let all = mutations(
            Format::Text,
            br#"POST /a {"Labels":{"a":"b"},"N":[1]}"#,
            &["key=value"],
        );
        let all: Vec<_> = all.iter().map(|input| String::from_utf8_lossy(input)).collect();
        let is_valid = |input: &str| input.lines().all(|line| json::split(line).is_some());
        assert!(all.iter().filter(|input| is_valid(input)).count() > 1500);
        for wanted in [r#""N":[9223372036854775807]"#, r#""key":"value""#] {
            assert!(all.iter().any(|input| input.contains(wanted)), "{wanted}");
        }
    }

    #[test]
    fn nested_protobuf_mutation_updates_lengths() {
        let all = mutations(Format::Protobuf, b"\x0a\x02\x08\x01", &[]);
        assert!(all.contains(&b"\x0a\x0a\x08\xff\xff\xff\xff\xff\xff\xff\xff\x7f".to_vec()));
    }

    #[test]
    fn a_seed_always_gives_the_same_inputs() {
        for format in [Format::Bytes, Format::Text, Format::Protobuf] {
            assert_eq!(mutations(format, b"", &[]), mutations(format, b"", &[]));
        }
    }
}
