//! Reads the registry logins of `docker login`, for `--with-registry-auth` and for a node's own pulls.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_common::{default_if_not_found, hook, text_file};
use skep_host::say_error;
use skep_model::image_name;
use tokio::process::Command;

/// The key of Docker Hub's login.
const HUB: &str = "https://index.docker.io/v1/";

/// The docker CLI's settings. The lookup follows `GetAuthConfig` in docker/cli cli/config/configfile.
#[derive(Default)]
pub struct Logins {
    /// `config.json`.
    file: Config,
    /// `DOCKER_AUTH_CONFIG`, which has the same form and takes precedence.
    variable: Config,
    is_unattended: bool,
}

/// The aliases are there because Go ignores the case of keys.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Config {
    #[serde(alias = "Auths")]
    auths: Value,
    #[serde(alias = "CredsStore", alias = "credsstore")]
    creds_store: Option<String>,
    #[serde(alias = "CredHelpers", alias = "credhelpers")]
    cred_helpers: Value,
}

/// The output of a credential helper (docker/docker-credential-helpers).
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperLogin {
    username: String,
    secret: String,
}

/// Mirrors `AuthConfig` in moby api/types/registry.
#[derive(Default, PartialEq, Serialize)]
struct Login {
    username: String,
    password: String,
    identitytoken: String,
    registrytoken: String,
    serveraddress: String,
}

impl Logins {
    pub fn read() -> anyhow::Result<Self> {
        let home = std::env::home_dir().map(|home| home.join(".docker"));
        let directory = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from).or(home);
        Self::read_from(&directory.context("HOME is not set")?.join("config.json"))
    }

    fn read_from(path: &Path) -> anyhow::Result<Self> {
        let context = || format!("read {}", path.display());
        let text = default_if_not_found(text_file::read_exact(path)).with_context(context)?;
        let variable = parse(&std::env::var("DOCKER_AUTH_CONFIG").unwrap_or_default());
        Ok(Self {
            file: parse(&text).with_context(context)?,
            variable: variable.unwrap_or_else(|error| {
                say_error!("warning: DOCKER_AUTH_CONFIG is ignored, because it is invalid: {error}");
                Config::default()
            }),
            is_unattended: false,
        })
    }

    /// Keeps credential helpers off the terminal. A cancelled lookup then kills the helper's children too.
    pub fn unattended(self) -> Self {
        Self {
            is_unattended: true,
            ..self
        }
    }

    /// Returns the header `X-Registry-Auth` for the image, or `None` if there is no login for its registry.
    pub async fn header(&self, image: &str) -> anyhow::Result<Option<String>> {
        let server = match image_name::registry(image) {
            None | Some("docker.io" | "index.docker.io") => HUB,
            Some(host) => host,
        };
        let Some(mut login) = self
            .find(server)
            .await
            .with_context(|| format!("read the login for {server}"))?
        else {
            return Ok(None);
        };
        login.serveraddress = server.to_string();
        Ok(Some(URL_SAFE.encode(serde_json::to_vec(&login)?)))
    }

    async fn find(&self, server: &str) -> anyhow::Result<Option<Login>> {
        if let Some(login) = stored(&self.variable.auths[server])? {
            return Ok(Some(login));
        }
        let Config {
            auths,
            creds_store,
            cred_helpers,
        } = &self.file;
        let helper = cred_helpers[server].as_str().or(creds_store.as_deref());
        if let Some(helper) = helper.filter(|helper| !helper.is_empty()) {
            return run_helper(helper, server, self.is_unattended).await;
        }
        let mut entries = auths.as_object().into_iter().flatten();
        let by_host = entries
            .find(|(key, _)| host(key) == server)
            .map(|(_, entry)| entry);
        auths.get(server).or(by_host).map_or(Ok(None), stored)
    }
}

/// Parses the first JSON value. The docker CLI accepts an empty file, and text after the value.
fn parse(text: &str) -> serde_json::Result<Config> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter();
    values.next().unwrap_or_else(|| Ok(Config::default()))
}

/// Returns the host and port of a key in `auths`, which may be a URL.
fn host(key: &str) -> &str {
    let rest = key.split_once("://").map_or(key, |(_, rest)| rest);
    rest.split_once('/').map_or(rest, |(host, _)| host)
}

/// Reads an entry of `auths`. Returns `None` if it is empty.
fn stored(entry: &Value) -> anyhow::Result<Option<Login>> {
    let text = |name: &str| {
        let mut fields = entry.as_object().into_iter().flatten();
        let found = fields.find(|(key, _)| key.eq_ignore_ascii_case(name));
        found
            .and_then(|(_, value)| value.as_str())
            .unwrap_or_default()
            .to_string()
    };
    let mut login = Login {
        username: text("username"),
        password: text("password"),
        identitytoken: text("identitytoken"),
        registrytoken: text("registrytoken"),
        ..Login::default()
    };
    // The program `base64` wraps long lines, and Go's decoder skips line ends.
    let auth = text("auth").replace(['\r', '\n'], "");
    if !auth.is_empty() {
        let pair = STANDARD.decode(auth).context("its \"auth\" is not base64")?;
        let pair = String::from_utf8(pair).context("its \"auth\" is not UTF-8")?;
        let (username, password) = pair
            .split_once(':')
            .context("its \"auth\" is not USER:PASSWORD")?;
        login.username = username.to_string();
        login.password = password.trim_matches('\0').to_string();
    }
    Ok((login != Login::default()).then_some(login))
}

/// Dropping the future kills the helper.
async fn run_helper(helper: &str, server: &str, is_unattended: bool) -> anyhow::Result<Option<Login>> {
    let program = format!("docker-credential-{helper}");
    // The input is written first, because a helper may exit without reading it.
    let (reader, mut writer) = std::io::pipe()?;
    writer.write_all(server.as_bytes())?;
    drop(writer);
    let mut command = Command::new(&program);
    command.arg("get").stdin(reader).stderr(Stdio::inherit());
    let output = match is_unattended {
        true => hook::output(&mut command).await,
        false => match command.stdout(Stdio::piped()).kill_on_drop(true).spawn() {
            Ok(helper) => helper.wait_with_output().await,
            Err(error) => Err(error),
        },
    };
    let output = output.with_context(|| format!("run {program}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    // In the credential helper protocol, only this text distinguishes a missing login from a failure.
    if text.starts_with("credentials not found") {
        return Ok(None);
    }
    ensure!(output.status.success(), "{program} failed: {text}");
    let HelperLogin { username, secret } = serde_json::from_str(&text)?;
    Ok(Some(match username.as_str() {
        "<token>" => Login {
            identitytoken: secret,
            ..Login::default()
        },
        _ => Login {
            username,
            password: secret,
            ..Login::default()
        },
    }))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use serde_json::json;

    use super::*;

    /// Returns the login for the image as `USER PASSWORD`.
    fn find(file: Config, variable: Config, image: &str) -> Option<String> {
        let header = Logins {
            file,
            variable,
            is_unattended: false,
        }
        .header(image)
        .now_or_never()
        .unwrap()
        .unwrap()?;
        let login: Value = serde_json::from_slice(&URL_SAFE.decode(header).unwrap()).unwrap();
        Some(format!(
            "{} {}",
            login["username"].as_str()?,
            login["password"].as_str()?
        ))
    }

    fn config(key: &str, pair: &str) -> Config {
        parse(&json!({"auths": {key: {"auth": STANDARD.encode(pair)}}}).to_string()).unwrap()
    }

    #[test]
    fn a_login_goes_only_to_its_registry() {
        for key in [
            "r.example:5000",
            "https://r.example:5000/",
            "http://r.example:5000",
            "r.example:5000/v2/",
        ] {
            let login = |image| find(config(key, "ci:a:b"), Config::default(), image);
            assert_eq!(login("r.example:5000/web:1").as_deref(), Some("ci a:b"), "{key}");
            for image in [
                "shop/web:1",
                "r.example/web",
                "r.example:500/web",
                "r.example:5000.org/web",
            ] {
                assert_eq!(login(image), None, "{key} {image}");
            }
        }
        for image in [
            "web",
            "shop/web",
            "docker.io/shop/web",
            "index.docker.io/shop/web",
        ] {
            assert_eq!(
                find(config(HUB, "u:p"), Config::default(), image).as_deref(),
                Some("u p"),
                "{image}"
            );
        }
    }

    #[test]
    fn config_json_is_read_in_all_its_forms() {
        let login = |text| find(parse(text).unwrap(), Config::default(), "r.example/web");
        for text in [
            r#"{"auths": {"r.example": {"username": "u", "password": "p"}}}"#,
            r#"{"Auths": {"r.example": {"Auth": "dTpw", "email": null}}, "credsStore": null}"#,
            r#"{"auths": {"r.example": {"auth": "dT\npw\n", "username": "other"}}}}"#,
            r#"{"auths": {"https://r.example": {"auth": "eDp5"}, "r.example": {"auth": "dTpw"}}}"#,
            r#"{"auths": {"r.example": {"auth": "dTpw"}}, "credsStore": "x", "credHelpers": {"r.example": ""}}"#,
        ] {
            assert_eq!(login(text).as_deref(), Some("u p"), "{text}");
        }
        for text in [
            "",
            "\r\n",
            r#"{"auths": null}"#,
            r#"{"auths": {"r.example": {}}}"#,
        ] {
            assert_eq!(login(text), None, "{text}");
        }
    }

    #[test]
    fn the_variable_takes_precedence_for_its_registries() {
        let login = |key| {
            find(
                config("r.example", "file:p"),
                config(key, "variable:p"),
                "r.example/web",
            )
        };
        assert_eq!(login("r.example").as_deref(), Some("variable p"));
        assert_eq!(login("other.example").as_deref(), Some("file p"));
        assert_eq!(login("https://r.example").as_deref(), Some("file p"));
    }

    #[test]
    fn a_repeated_key_is_an_error() {
        let error = parse(r#"{"auths": {"r.example": {"auth": "dTpw"}}, "auths": {}}"#)
            .err()
            .unwrap();
        assert!(error.to_string().contains("duplicate field `auths`"), "{error}");
    }

    #[test]
    fn config_json_is_read_as_people_save_it() {
        let config = json!({"auths": {"r.example": {"auth": "dTpw"}}});
        for file in skep_saved_files::saved_files(&format!("{config:#}\n"), None).unwrap() {
            let config = Logins::read_from(&file).unwrap().file;
            assert_eq!(
                find(config, Config::default(), "r.example/web").as_deref(),
                Some("u p"),
                "{file:?}"
            );
        }
    }
}
