//! Reads and changes Docker's option `live-restore` in dockerd's settings file. All other settings in the file are
//! kept. `live_restore_switch.rs` decides on the value.

use std::path::Path;

use anyhow::Context;
use serde_json::Value;

use super::daemon_json::{read, replace, replace_or_remove};
use super::daemon_settings::Settings;

const KEY: &str = "live-restore";

fn parse(path: &Path) -> anyhow::Result<Settings> {
    Settings::parse(&read(path)?).with_context(|| path.display().to_string())
}

/// Returns the option's value, if the file has one.
pub(super) fn configured(path: &Path) -> anyhow::Result<Option<bool>> {
    Ok(parse(path)?.get(KEY)?.and_then(|value| value.as_bool()))
}

/// Returns the file's contents with the option set to `is_on`.
///
/// # Errors
/// Fails if the file cannot be read, or is not a JSON object.
pub fn render(path: &Path, is_on: bool) -> anyhow::Result<String> {
    let mut settings = parse(path)?;
    settings.set(KEY, &Value::Bool(is_on))?;
    Ok(settings.render())
}

pub(super) fn set(path: &Path, is_on: bool) -> anyhow::Result<()> {
    replace(path, &render(path, is_on)?)
}

/// Removes the option. Removes the file if nothing else is in it.
pub(super) fn remove(path: &Path) -> anyhow::Result<()> {
    let mut settings = parse(path)?;
    if settings.get(KEY)?.is_none() {
        return Ok(());
    }
    settings.remove(KEY);
    replace_or_remove(path, (!settings.is_empty()).then(|| settings.render()))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use super::*;

    #[test]
    fn other_settings_and_the_mode_are_preserved() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("daemon.json");
        let text = "{\n  \"data-root\": \"/srv/docker\",\n  \"log-opts\": {\"max-size\": \"10m\"}\n}\n";
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
        assert_eq!(configured(&path).unwrap(), None);
        for is_on in [true, false] {
            set(&path, is_on).unwrap();
            assert_eq!(configured(&path).unwrap(), Some(is_on));
        }
        remove(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_file_with_only_the_option_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("daemon.json");
        set(&path, true).unwrap();
        for _ in 0..2 {
            remove(&path).unwrap();
            assert!(!path.exists());
        }
    }

    #[test]
    fn the_file_is_read_as_people_save_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("daemon.json");
        let text = "{\n\t\"data-root\" : \"/srv/büro\"\n}\n";
        for file in skep_saved_files::saved_files(text, None).unwrap() {
            set(&file, true).unwrap();
            let expected = "{\n  \"data-root\": \"/srv/büro\",\n  \"live-restore\": true\n}\n";
            assert_eq!(fs::read_to_string(&file).unwrap(), expected, "{file:?}");
        }
        let latin1 = b"{\"data-root\": \"/srv/b\xfcro\"}";
        for (bytes, reason) in [(&latin1[..], "not valid UTF-8"), (b"{,", "not a JSON object")] {
            fs::write(&path, bytes).unwrap();
            let error = format!("{:#}", set(&path, true).unwrap_err());
            assert!(error.contains(reason), "{error}");
            assert_eq!(fs::read(&path).unwrap(), bytes);
        }
    }
}
