//! Fuzzes the code that percent-encodes the targets in HTTP/2 frames. An input is what a client sends after
//! the connection preface.

use skep_fuzz::{Format, Target, reach};

use crate::core::request_target::http2_frames::FrameRewriter;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEAD: usize = 9;
const HEADERS: u8 = 1;

fn target() -> Target {
    Target {
        name: "frames",
        format: Format::Bytes,
        samples: Vec::new(),
        words: ["<", "?\"", "\x04\x02/`"].map(String::from).to_vec(),
        inputs_per_seed: 200,
        seeds: 8,
        memory: 2 << 20,
        reaches: &["encoded"],
        start: || Box::new(run),
    }
}

#[test]
fn search_fuzz_frames() {
    target().search();
}

/// What the HTTP/2 parser gets if the input arrives in chunks of this size.
fn encode(input: &[u8], size: usize) -> Vec<u8> {
    let mut frames = FrameRewriter::default();
    let mut out = Vec::new();
    for chunk in [PREFACE].into_iter().chain(input.chunks(size)) {
        frames.encode(chunk, &mut out);
    }
    out.split_off(PREFACE.len())
}

fn complete_frames(mut bytes: &[u8]) -> Vec<&[u8]> {
    let next = || {
        let [a, b, c] = *bytes.first_chunk::<3>()?;
        bytes.split_off(..HEAD + u32::from_be_bytes([0, a, b, c]) as usize)
    };
    std::iter::from_fn(next).collect()
}

fn run(input: &[u8]) {
    let out = encode(input, usize::MAX);
    assert_eq!(
        encode(input, 7),
        out,
        "the result depends on how the bytes arrive"
    );
    let sent = complete_frames(input);
    let parsed = complete_frames(&out);
    assert_eq!(sent.len(), parsed.len(), "frames appear or vanish");
    for (sent, parsed) in sent
        .into_iter()
        .zip(parsed)
        .filter(|(sent, parsed)| sent != parsed)
    {
        assert_eq!((sent[3], &sent[3..HEAD]), (HEADERS, &parsed[3..HEAD]));
        reach("encoded");
    }
}
