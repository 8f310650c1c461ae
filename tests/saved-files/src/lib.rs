//! Writes a text in the forms in which people save files. The tests of each file's reader use them.

use std::{fs, io};

use tempfile::{Builder, TempPath};

/// Returns one temporary file for each form, and names the file after it. `text` ends with a newline. `comment`
/// starts a comment line, if the format has comments.
///
/// # Errors
/// Fails if a file cannot be written.
pub fn saved_files(text: &str, comment: Option<&str>) -> io::Result<Vec<TempPath>> {
    let crlf = text.replace('\n', "\r\n");
    let utf16 = |order: fn(u16) -> [u8; 2]| {
        format!("\u{feff}{crlf}")
            .encode_utf16()
            .flat_map(order)
            .collect::<Vec<u8>>()
    };
    let mut forms = vec![
        ("clean", text.into()),
        ("crlf", crlf.clone().into()),
        ("bom", format!("\u{feff}{text}").into()),
        ("utf16le", utf16(u16::to_le_bytes)),
        ("utf16be", utf16(u16::to_be_bytes)),
        ("no-final-newline", text.trim_end().into()),
        ("spaces", format!(" \n{}\n", text.replace('\n', "  \n")).into()),
    ];
    if let Some(comment) = comment {
        forms.push((
            "latin1-comment",
            [comment.as_bytes(), b" B\xfcro\n", text.as_bytes()].concat(),
        ));
    }
    let files = forms.into_iter().map(|(name, bytes)| {
        let path = Builder::new().prefix(name).tempfile()?.into_temp_path();
        fs::write(&path, bytes)?;
        Ok(path)
    });
    files.collect()
}
