//! Reads text files that people save. A byte order mark selects UTF-8 or UTF-16, and is removed. Text without
//! one is UTF-8.
//!
//! Use the `exact` functions for a password, and for a file that is written back. The others replace invalid
//! bytes, so that a comment in another encoding does no harm.

use std::path::Path;
use std::{fs, io};

use encoding_rs::UTF_8;

/// Decodes text, and replaces invalid bytes by U+FFFD.
pub fn decode(bytes: &[u8]) -> String {
    UTF_8.decode(bytes).0.into_owned()
}

/// # Errors
/// Fails if the text has invalid bytes.
pub fn decode_exact(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, has_errors) = UTF_8.decode(bytes);
    if has_errors {
        let message = format!("the text is not valid {}: save it as UTF-8", encoding.name());
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(text.into_owned())
}

/// # Errors
/// Fails if the file cannot be read.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(decode(&fs::read(path)?))
}

/// # Errors
/// Fails if the file cannot be read, or has invalid bytes.
pub fn read_exact(path: impl AsRef<Path>) -> io::Result<String> {
    decode_exact(&fs::read(path)?)
}

/// Like [`read`], but the path `-` is standard input.
///
/// # Errors
/// Fails if the input cannot be read.
pub fn read_or_stdin(path: &Path) -> io::Result<String> {
    if path != Path::new("-") {
        return read(path);
    }
    let mut bytes = Vec::new();
    io::copy(&mut io::stdin(), &mut bytes)?;
    Ok(decode(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_selects_the_encoding() {
        let text = "pässwört €\r\n";
        let marked = format!("\u{feff}{text}");
        let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect::<Vec<u8>>();
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [
            text.into(),
            marked.clone().into(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            fs::write(&file, &bytes).unwrap();
            assert_eq!(read(&file).unwrap(), text, "{bytes:?}");
            assert_eq!(read_exact(&file).unwrap(), text, "{bytes:?}");
        }
    }

    #[test]
    fn only_exact_decoding_refuses_latin1() {
        let bytes = b"# B\xfcro\nnameserver 192.0.2.1\n";
        assert_eq!(decode(bytes), "# B\u{fffd}ro\nnameserver 192.0.2.1\n");
        let error = decode_exact(bytes).unwrap_err();
        assert_eq!(error.to_string(), "the text is not valid UTF-8: save it as UTF-8");
    }
}
