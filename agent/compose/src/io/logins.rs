//! Reads the registry logins of `docker login`, for `--with-registry-auth`.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use serde::{Deserialize, Serialize};

use crate::core::image;

/// The key of Docker Hub's login.
const HUB: &str = "https://index.docker.io/v1/";

/// The docker CLI's `config.json`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Logins {
    auths: BTreeMap<String, StoredLogin>,
    creds_store: Option<String>,
    cred_helpers: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredLogin {
    /// `USER:PASSWORD` in base64.
    auth: String,
    identitytoken: String,
}

/// The output of a credential helper (docker/docker-credential-helpers).
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperLogin {
    username: String,
    secret: String,
}

/// Mirrors `AuthConfig` in moby api/types/registry.
#[derive(Default, Serialize)]
struct Login {
    username: String,
    password: String,
    identitytoken: String,
    serveraddress: String,
}

impl Logins {
    pub fn read() -> anyhow::Result<Self> {
        let home = std::env::home_dir().map(|home| home.join(".docker"));
        let directory = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from).or(home);
        let path = directory.context("HOME is not set")?.join("config.json");
        let context = || format!("read {}", path.display());
        match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            bytes => serde_json::from_slice(&bytes.with_context(context)?).with_context(context),
        }
    }

    /// Returns the header `X-Registry-Auth` for the image, or `None` if there is no login for its registry.
    pub fn header(&self, image: &str) -> anyhow::Result<Option<String>> {
        let server = image::registry(image).unwrap_or(HUB);
        let login = match self.cred_helpers.get(server).or(self.creds_store.as_ref()) {
            Some(helper) if !helper.is_empty() => run_helper(helper, server),
            _ => self.stored(server),
        };
        let Some(mut login) = login.with_context(|| format!("read the login for {server}"))? else {
            return Ok(None);
        };
        login.serveraddress = server.to_string();
        Ok(Some(URL_SAFE.encode(serde_json::to_vec(&login)?)))
    }

    fn stored(&self, server: &str) -> anyhow::Result<Option<Login>> {
        let Some(stored) = self
            .auths
            .get(server)
            .or(self.auths.get(&format!("https://{server}")))
        else {
            return Ok(None);
        };
        let pair = String::from_utf8(STANDARD.decode(&stored.auth)?)?;
        let (username, password) = pair.split_once(':').unwrap_or_default();
        Ok(Some(Login {
            username: username.to_string(),
            password: password.to_string(),
            identitytoken: stored.identitytoken.clone(),
            ..Login::default()
        }))
    }
}

fn run_helper(helper: &str, server: &str) -> anyhow::Result<Option<Login>> {
    let program = format!("docker-credential-{helper}");
    let mut command = Command::new(&program);
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("run {program}"))?;
    child
        .stdin
        .take()
        .context("open a pipe")?
        .write_all(server.as_bytes())?;
    let output = child.wait_with_output()?;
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
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_login_goes_only_to_its_registry() {
        let config = json!({"auths": {"r.example:5000": {"auth": STANDARD.encode("ci:a:b")}}});
        let logins: Logins = serde_json::from_value(config).unwrap();
        let header = logins.header("r.example:5000/web:1").unwrap().unwrap();
        let login: Value = serde_json::from_slice(&URL_SAFE.decode(header).unwrap()).unwrap();
        assert_eq!([&login["username"], &login["password"]], ["ci", "a:b"]);
        assert_eq!(logins.header("shop/web:1").unwrap(), None);
    }
}
