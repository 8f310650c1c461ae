//! Switches Docker's option `live-restore` on and off in dockerd's settings file, so that containers keep
//! running while Docker restarts. All other settings in the file are kept.

use std::path::Path;

use anyhow::{Context, bail};
use serde_json::Value;

use super::daemon_json::{read, replace, replace_or_remove};
use super::daemon_settings::Settings;

const LIVE_RESTORE_KEY: &str = "live-restore";

/// Adds the option to the contents of `daemon.json`. Returns `None` if it is already on.
///
/// # Errors
/// Fails if the text is not a JSON object, or sets the option to `false`.
fn with_option(text: &str) -> anyhow::Result<Option<String>> {
    let mut settings = Settings::parse(text)?;
    match settings.get(LIVE_RESTORE_KEY)? {
        None => {}
        Some(Value::Bool(true)) => return Ok(None),
        Some(_) => {
            bail!("it switches {LIVE_RESTORE_KEY} off, so a restart of Docker would stop all containers")
        }
    }
    settings.set(LIVE_RESTORE_KEY, &Value::Bool(true))?;
    Ok(Some(settings.render()))
}

/// Removes the option. Returns `None` if no other setting is left.
fn without_option(text: &str) -> anyhow::Result<Option<String>> {
    let mut settings = Settings::parse(text)?;
    settings.remove(LIVE_RESTORE_KEY);
    Ok((!settings.is_empty()).then(|| settings.render()))
}

/// Whether `daemon.json` sets `live-restore`, to either value.
pub(super) fn is_configured(path: &Path) -> anyhow::Result<bool> {
    let settings = Settings::parse(&read(path)?).with_context(|| path.display().to_string())?;
    Ok(settings.get(LIVE_RESTORE_KEY)?.is_some())
}

/// Returns the error that [`enable`] would return for the file's contents, without changing the file.
pub(super) fn check(path: &Path) -> anyhow::Result<()> {
    with_option(&read(path)?)
        .map(drop)
        .with_context(|| path.display().to_string())
}

/// Enables the option, and returns whether the file was changed. Docker reads the file when it is reloaded.
///
/// # Errors
/// Fails if the file cannot be read or written, or sets the option to `false`.
pub fn enable(path: &Path) -> anyhow::Result<bool> {
    let changed = with_option(&read(path)?).with_context(|| path.display().to_string())?;
    let Some(text) = changed else { return Ok(false) };
    replace(path, &text)?;
    Ok(true)
}

/// Sets `live-restore` to `false`. Removing the option is not enough, because Docker ignores missing options
/// when it reloads the file.
///
/// # Errors
/// Fails if the file cannot be read or written.
pub fn disable(path: &Path) -> anyhow::Result<()> {
    replace(path, &render_disabled(path)?)
}

/// Returns the file's contents with the option set to `false`.
///
/// # Errors
/// Fails if the file cannot be read, or is not a JSON object.
pub fn render_disabled(path: &Path) -> anyhow::Result<String> {
    let mut settings = Settings::parse(&read(path)?).with_context(|| path.display().to_string())?;
    settings.set(LIVE_RESTORE_KEY, &Value::Bool(false))?;
    Ok(settings.render())
}

/// Removes `live-restore` from `daemon.json`. Removes the file if nothing else is in it.
///
/// # Errors
/// Fails if the file cannot be read or written.
pub fn remove_option(path: &Path) -> anyhow::Result<()> {
    let text = without_option(&read(path)?).with_context(|| path.display().to_string())?;
    replace_or_remove(path, text)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use super::*;

    #[test]
    fn other_settings_are_preserved() {
        let text = r#"{"data-root": "/srv/docker", "log-opts": {"max-size": "10m"}}"#;
        let on = with_option(text).unwrap().unwrap();
        let read: Value = serde_json::from_str(&on).unwrap();
        assert_eq!(read["live-restore"], true);
        assert_eq!(
            (&read["data-root"], &read["log-opts"]["max-size"]),
            (&"/srv/docker".into(), &"10m".into())
        );
        assert_eq!(with_option(&on).unwrap(), None);
        let off: Value = serde_json::from_str(&without_option(&on).unwrap().unwrap()).unwrap();
        assert_eq!(off, serde_json::from_str::<Value>(text).unwrap());
        assert_eq!(without_option(&with_option("").unwrap().unwrap()).unwrap(), None);
    }

    #[test]
    fn unsupported_config_is_left_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("daemon.json");
        fs::write(&path, "{}").unwrap();
        fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
        assert!(enable(&path).unwrap());
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        for (text, reason) in [
            ("{,", "not a JSON object"),
            (r#"{"live-restore": false}"#, "switches live-restore off"),
        ] {
            fs::write(&path, text).unwrap();
            let error = format!("{:#}", enable(&path).unwrap_err());
            assert!(error.contains(reason), "{error}");
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
    }

    #[test]
    fn the_file_is_read_as_people_save_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("daemon.json");
        let text = "{\n\t\"data-root\" : \"/srv/büro\"\n}\n";
        for file in skep_saved_files::saved_files(text, None).unwrap() {
            assert!(enable(&file).unwrap());
            let expected = "{\n  \"data-root\": \"/srv/büro\",\n  \"live-restore\": true\n}\n";
            assert_eq!(fs::read_to_string(&file).unwrap(), expected, "{file:?}");
        }
        let latin1 = b"{\"data-root\": \"/srv/b\xfcro\"}";
        fs::write(&path, latin1).unwrap();
        let error = format!("{:#}", enable(&path).unwrap_err());
        assert!(error.contains("not valid UTF-8"), "{error}");
        assert_eq!(fs::read(&path).unwrap(), latin1);
    }
}
