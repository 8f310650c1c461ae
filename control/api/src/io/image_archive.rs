//! Verifies an image archive (`docker save`) from another node, and rewrites it for `docker load`.
//!
//! The other node is not trusted, so its file names, tags and manifests never reach the Engine. The new
//! archive stores the layers under numeric names, and ends with a configuration and a manifest that this
//! module generates. The Engine loads nothing without that manifest, and checks each layer against the
//! configuration. Both image stores read this format.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use skep_orchestrator::local_image::digest_of;
use tar::{Archive, Builder, EntryType, Header};

use crate::core::local_image_digest::ImageConfig;

const MANIFEST: &str = "manifest.json";
/// The max total size of the JSON files, which are kept in memory, in bytes.
const MAX_JSON_SIZE: u64 = 8 << 20;
const MAX_ENTRIES: usize = 4096;
/// The max size of one entry's headers, in bytes. The crate `tar` keeps extended headers in memory.
const MAX_HEADER_SIZE: u64 = 16 << 10;

/// A reader that fails when `remaining` bytes have been read. The limit can change while it is in use.
struct Limited<'a, R> {
    input: R,
    remaining: &'a Cell<u64>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let remaining = self.remaining.get();
        if remaining == 0 {
            return Err(io::Error::other("the archive has a header that is too large"));
        }
        let count = self.input.by_ref().take(remaining).read(buffer)?;
        self.remaining.set(remaining - count as u64);
        Ok(count)
    }
}

/// The contents of an image archive, by path.
#[derive(Default)]
struct Contents {
    json: BTreeMap<PathBuf, Vec<u8>>,
    /// Maps the path of each non-JSON file to its name in the new archive.
    layers: BTreeMap<PathBuf, String>,
    /// Old Engines store a repeated layer as a symbolic link.
    links: BTreeMap<PathBuf, PathBuf>,
}

/// Copies the image `reference` from `input` to `output`, without holding a layer in memory.
///
/// # Errors
/// Fails if the archive is damaged or contains a different image. The output then has no manifest.
pub fn rewrite(mut input: impl Read, output: impl Write, reference: &str) -> io::Result<()> {
    let mut builder = Builder::new(output);
    let contents = copy_layers(&mut input, &mut builder)?;
    // Drain the archive's trailing padding. The sender would get an error if the connection closed early.
    io::copy(&mut input, &mut io::sink())?;
    let manifest = contents.parse(Path::new(MANIFEST))?;
    let image = &manifest[0];
    let original = contents.parse(Path::new(image["Config"].as_str().unwrap_or_default()))?;
    let config = ImageConfig::from_file(&original);
    if digest_of(reference) != Some(config.digest().as_str()) {
        return Err(io::Error::other("the archive has an image with another digest"));
    }
    let layers = image["Layers"].as_array().into_iter().flatten();
    let layers = layers.map(|path| contents.layer(Path::new(path.as_str().unwrap_or_default())));
    let layers = layers.collect::<io::Result<Vec<_>>>()?;
    let manifest = json!([{"Config": "config.json", "RepoTags": [reference], "Layers": layers}]);
    for (name, value) in [("config.json", config.into_file(&original)), (MANIFEST, manifest)] {
        let text = value.to_string();
        append(&mut builder, name, text.len() as u64, text.as_bytes())?;
    }
    builder.into_inner()?.flush()
}

fn copy_layers(input: impl Read, builder: &mut Builder<impl Write>) -> io::Result<Contents> {
    let mut contents = Contents::default();
    let mut json_size = 0_u64;
    let remaining = &Cell::new(MAX_HEADER_SIZE);
    for (index, entry) in Archive::new(Limited { input, remaining }).entries()?.enumerate() {
        let entry = entry?;
        let path = entry.path()?.into_owned();
        let size = entry.size();
        // Only regular files have contents. A size in another entry must not raise the next header's limit.
        let is_file = entry.header().entry_type() == EntryType::Regular;
        remaining.set(MAX_HEADER_SIZE.saturating_add(if is_file { size } else { 0 }));
        match entry.header().entry_type() {
            _ if index >= MAX_ENTRIES => return Err(io::Error::other("the archive has too many files")),
            EntryType::Symlink => {
                let target = entry.link_name()?.unwrap_or_default();
                let target = target.strip_prefix("..").unwrap_or(&target);
                contents.links.insert(path, target.to_path_buf());
            }
            EntryType::Regular => {
                let mut data = BufReader::with_capacity(64 << 10, entry);
                // Tell JSON files from layers by their content. The first byte is only a hint, because an
                // uncompressed layer starts with a file name, which may also begin with `{` or `[`.
                let starts_as_json = matches!(data.fill_buf()?.first(), Some(b'{' | b'['));
                if starts_as_json && size <= MAX_JSON_SIZE - json_size {
                    json_size += size;
                    let mut bytes = Vec::new();
                    data.read_to_end(&mut bytes)?;
                    // The last byte decides: a layer is a tar file and ends with zero bytes, which JSON never
                    // contains.
                    if bytes.last() != Some(&0) {
                        contents.json.insert(path, bytes);
                        continue;
                    }
                    append(builder, &index.to_string(), size, bytes.as_slice())?;
                } else {
                    append(builder, &index.to_string(), size, data)?;
                }
                contents.layers.insert(path, index.to_string());
            }
            _ => {}
        }
    }
    Ok(contents)
}

fn append(builder: &mut Builder<impl Write>, name: &str, size: u64, data: impl Read) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::Regular);
    header.set_mode(0o644);
    header.set_size(size);
    let mut data = data.take(size);
    builder.append_data(&mut header, name, &mut data)?;
    match data.limit() {
        0 => Ok(()),
        _ => Err(io::Error::other("the archive ends within a file")),
    }
}

impl Contents {
    fn parse(&self, path: &Path) -> io::Result<Value> {
        Ok(serde_json::from_slice(
            self.json.get(path).ok_or_else(|| missing(path))?,
        )?)
    }

    fn layer(&self, path: &Path) -> io::Result<&String> {
        let target = self.links.get(path).map_or(path, PathBuf::as_path);
        self.layers.get(target).ok_or_else(|| missing(path))
    }
}

fn missing(path: &Path) -> io::Error {
    io::Error::other(format!("the archive lacks {path:?}"))
}

#[cfg(test)]
mod tests {
    use skep_orchestrator::local_image::reference;

    use super::*;

    fn config(command: &str) -> Value {
        json!({"os": "linux", "config": {"Cmd": [command]}, "rootfs": {"diff_ids": ["1", "1"]}})
    }

    /// An archive with a layer and a link to it, and with tags that would replace another image.
    fn archive(config: &Value) -> Vec<u8> {
        let mut builder = Builder::new(Vec::new());
        let manifest =
            json!([{"Config": "c", "RepoTags": ["postgres:17"], "Layers": ["a/layer", "b/layer"]}]);
        for (name, text) in [
            ("a/layer", "[file\0".to_string()),
            ("c", config.to_string()),
            ("repositories", json!({"postgres": {}}).to_string()),
            (MANIFEST, manifest.to_string()),
        ] {
            append(&mut builder, name, text.len() as u64, text.as_bytes()).unwrap();
        }
        let mut link = Header::new_gnu();
        link.set_entry_type(EntryType::Symlink);
        link.set_size(0);
        builder.append_link(&mut link, "b/layer", "../a/layer").unwrap();
        builder.into_inner().unwrap()
    }

    fn run(input: &[u8]) -> (io::Result<()>, String) {
        let expected = reference("web", &ImageConfig::from_file(&config("serve")).digest());
        let mut output = Vec::new();
        let result = rewrite(input, &mut output, &expected);
        (result, String::from_utf8(output).unwrap())
    }

    #[test]
    fn engine_receives_only_verified_content() {
        let mut config = config("serve");
        // Go would read this field as `Entrypoint`.
        config["config"]["entrypoint"] = json!(["attack"]);
        let (result, output) = run(&archive(&config));
        result.unwrap();
        assert!(output.contains(r#""Layers":["0","0"]"#) && output.contains("[file"));
        assert!(output.contains("skep.local/web:") && output.contains("serve"));
        assert!(!output.contains("postgres") && !output.contains("attack"));
    }

    #[test]
    fn wrong_or_truncated_archive_gets_no_manifest() {
        let complete = archive(&config("serve"));
        for (input, reason) in [
            (&archive(&config("attack"))[..], "another digest"),
            (&complete[..514], "unexpected EOF"),
            (&complete[..4096], "lacks \"b/layer\""),
        ] {
            let (result, output) = run(input);
            let error = result.unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
            assert!(!output.contains(MANIFEST));
        }
    }

    #[test]
    fn huge_header_is_refused() {
        let mut builder = Builder::new(Vec::new());
        append(&mut builder, &"a".repeat(1 << 20), 0, io::empty()).unwrap();
        let (result, _) = run(&builder.into_inner().unwrap());
        let error = result.unwrap_err().to_string();
        assert!(error.contains("too large"), "{error}");
    }
}
