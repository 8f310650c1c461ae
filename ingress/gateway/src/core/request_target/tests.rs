//! Tests that percent-encoding changes only the request targets, no matter how the bytes of a connection are
//! split.

use proptest::prelude::*;

use super::http2_frames::FrameRewriter;
use super::*;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

fn http1(request: &str, size: usize) -> String {
    let mut line = RequestLine::default();
    let mut out = Vec::new();
    for part in request.as_bytes().chunks(size) {
        let part = line.encode(part).unwrap_or_else(|| part.to_vec());
        line = line.after(&part);
        out.extend(part);
    }
    String::from_utf8(out).unwrap()
}

fn http2(frames: &[u8], size: usize) -> Vec<u8> {
    let mut state = FrameRewriter::default();
    let mut out = Vec::new();
    for part in [PREFACE, frames].concat().chunks(size) {
        state.encode(part, &mut out);
    }
    out.strip_prefix(PREFACE).unwrap().to_vec()
}

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
}

#[test]
fn only_the_target_of_an_http1_request_is_encoded() {
    let rest = " HTTP/1.1\r\nIf-Match: \"<?>\"\r\n\r\nGET /?\" HTTP/1.1";
    for size in [1, 7, 1000] {
        assert_eq!(
            http1(&format!("\r\nGET /<\"`>?q=<\"`>{rest}"), size),
            format!("\r\nGET /%3C\"%60%3E?q=%3C%22`%3E{rest}")
        );
        assert_eq!(http1("GET /ä?ä ä", size), "GET /ä?%C3%A4 ä");
        assert_eq!(http1("GET /?\nA:\"", size), "GET /?\nA:\"");
    }
}

#[test]
fn only_the_target_of_an_http2_request_is_encoded() {
    // Padding and priority, a size of the table, an indexed method, an authority for the table, the path,
    // another header.
    let request = |path: &[u8]| {
        let before = b"\x02\0\0\0\0\x10\x3f\xe1\x1f\x82\x41\x03a<b";
        frame(1, 0x2c, &[before, path, b"\x00\x01a\x02?\"\0\0"].concat())
    };
    let data = frame(0, 0, &request(b"\x04\x03/?\""));
    let long = [b"\x14\x34/?".as_slice(), &[b'<'; 50]].concat();
    let long_encoded = [b"\x14\x7f\x19/?".as_slice(), &b"%3C".repeat(50)].concat();
    let cases: [(&[u8], &[u8]); 6] = [
        (b"\x04\x03/?\"", b"\x04\x05/?%22"),
        (b"\x00\x05:path\x02/<", b"\x00\x05:path\x04/%3C"),
        // The same path as in the first case, in Huffman code.
        (b"\x05\x84\x63\xfc\xfe\x7f", b"\x05\x05/?%22"),
        (&long, &long_encoded),
        (b"\x04\x02/a", b"\x04\x02/a"),
        // An entry of the table must keep its size.
        (b"\x44\x03/?\"", b"\x44\x03/?\""),
    ];
    for (sent, parsed) in cases {
        let all = |path| [request(path), data.clone(), frame(4, 1, b""), request(path)].concat();
        for size in [1, 5, 1000] {
            assert_eq!(http2(&all(sent), size), all(parsed), "{sent:?}");
        }
    }
}

/// RFC 7541, C.4.1 and C.4.3.
#[test]
fn huffman_code_is_decoded() {
    let host = b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
    assert_eq!(huffman::decode(host).unwrap(), b"www.example.com");
    let value = b"\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf";
    assert_eq!(huffman::decode(value).unwrap(), b"custom-value");
    for invalid in [&b"\xff\xff\xff\xff"[..], b"\x1f\xff", b"\x18"] {
        assert_eq!(huffman::decode(invalid), None, "{invalid:?}");
    }
}

proptest! {
    #[test]
    fn rewriting_preserves_frame_boundaries(
        flags: u8,
        payload in prop::collection::vec(prop_oneof![any::<u8>(), 0..6_u8, Just(b'<')], 0..40),
        size in 1..50_usize,
    ) {
        let last = frame(0, 1, b"<end>");
        let out = http2(&[frame(1, flags, &payload), last.clone()].concat(), size);
        let first = out.strip_suffix(last.as_slice()).unwrap();
        prop_assert_eq!(first.to_vec(), frame(1, flags, &first[9..]));
    }
}
