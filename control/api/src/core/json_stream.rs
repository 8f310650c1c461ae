//! Chooses the format of a stream of JSON objects, such as `/events`, from the request's `Accept` headers.

use bytes::Bytes;

const JSON_SEQUENCE: &str = "application/json-seq";
/// The formats, in Docker's order of preference. In all but [`JSON_SEQUENCE`], each object is one line.
const MEDIA_TYPES: [&str; 3] = ["application/jsonl", "application/x-ndjson", JSON_SEQUENCE];
/// The byte before each object of a JSON text sequence (RFC 7464).
const RECORD_SEPARATOR: u8 = 0x1e;

/// Returns the format with the highest weight in the values of `Accept`. As in Docker, wildcards match
/// nothing (moby daemon/server/httputils/contenttype `MatchAcceptStrict`).
pub fn negotiate<'a>(accept: impl IntoIterator<Item = &'a str>) -> Option<&'static str> {
    let ranges = accept.into_iter().flat_map(|value| value.split(','));
    let accepted = ranges.filter_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        let name = parts.next()?;
        let rank = MEDIA_TYPES.iter().position(|known| *known == name)?;
        let weight = parts.find_map(|parameter| parameter.strip_prefix("q="));
        let weight: f32 = weight.unwrap_or("1").parse().ok()?;
        (weight > 0.0).then_some((weight, rank))
    });
    let (_, rank) = accepted.max_by(|a, b| a.0.total_cmp(&b.0).then(b.1.cmp(&a.1)))?;
    Some(MEDIA_TYPES[rank])
}

/// Converts complete lines, each with one object, to the format that [`negotiate`] chose.
pub fn encode(media_type: Option<&str>, lines: Bytes) -> Bytes {
    if media_type != Some(JSON_SEQUENCE) {
        return lines;
    }
    let mut records = Vec::new();
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        records.push(RECORD_SEPARATOR);
        records.extend_from_slice(line);
    }
    records.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_weight_wins_and_then_dockers_order() {
        let [lines, ndjson, sequence] = MEDIA_TYPES;
        assert_eq!(
            negotiate(["application/json-seq;q=0.5", "application/x-ndjson; q=0.9"]),
            Some(ndjson)
        );
        assert_eq!(
            negotiate(["application/json-seq, application/jsonl"]),
            Some(lines)
        );
        assert_eq!(
            negotiate(["application/jsonl;q=0, application/json-seq"]),
            Some(sequence)
        );
        assert_eq!(
            negotiate(["*/*", "application/json", "application/jsonl;q=x"]),
            None
        );
    }

    #[test]
    fn each_object_of_a_sequence_has_a_separator() {
        let lines = Bytes::from("{}\n{}\n");
        assert_eq!(encode(Some(JSON_SEQUENCE), lines.clone()), "\x1e{}\n\x1e{}\n");
        assert_eq!(encode(Some("application/jsonl"), lines.clone()), lines);
    }
}
