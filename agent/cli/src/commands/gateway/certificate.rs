//! `skep gateway certificate`: lists certificates (`ls`), manages the user's own certificates (`set`, `rm`),
//! and imports Traefik's `acme.json` (`import`). Certificates are stored as secrets with the labels in
//! `ingress/acme/src/core/inventory.rs`. `ingress/acme/src/core/plan.rs` decides when to order a certificate.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Subcommand;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};
use skep_acme::core::inventory::{ACME_LABEL, IMPORTED};
use skep_acme::core::names::{object_name, title};
use skep_client::output::Output;
use skep_common::text_file;
use skep_common::time_format::format_time;
use skep_host::{say, say_error};
use skep_model::api::Fallible;
use skep_model::api::certificates::{CertificateList, CertificateRow};
use skep_orchestrator::gateway::{CERTIFICATE_LABEL, ORDER_LABEL};
use skep_routing::certificate::{Certificate, bundle};

use crate::commands::json;
use crate::commands::labeled_secrets;
use crate::commands::tables::{join_or, relative_time, render_table, text_or};

#[derive(Debug, Subcommand)]
pub enum CertificateCommand {
    /// Use your own certificate, replacing any older one with this name. No certificate is ordered for the
    /// hosts that it covers
    Set {
        /// Any name, e.g. shop
        name: String,
        /// The certificate and its chain, in PEM
        #[arg(long, value_name = "FILE")]
        cert: PathBuf,
        /// Its private key, in PEM and without a password
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
    },
    /// List the certificates, the orders that failed with their reasons, and the hosts that have none
    Ls(Output),
    /// Remove a certificate, or a failed order. The order is retried immediately if it is still needed
    Rm {
        /// As in the column NAME of 'skep gateway certificate ls'
        name: String,
    },
    /// Import the certificates in Traefik's acme.json. They are renewed as if Skep had ordered them
    Import {
        #[arg(value_name = "ACME.JSON")]
        file: PathBuf,
    },
}

/// # Errors
/// Fails if a file is invalid, or if the agent is unreachable or rejects the request.
pub async fn run(command: CertificateCommand) -> anyhow::Result<()> {
    match command {
        CertificateCommand::Set { name, cert, key } => {
            let (pem, certificate) = bundle(&read(&cert)?, &read(&key)?)
                .with_context(|| format!("{} with {}", cert.display(), key.display()))?;
            if has_expired(&certificate) {
                say_error!(
                    "{} expired at {}",
                    cert.display(),
                    format_time(certificate.not_after)
                );
            }
            set(&name, &pem, None).await?;
            say!("{name}: {}", title(&certificate.names));
            Ok(())
        }
        CertificateCommand::Ls(output) => {
            let list = fetch_list().await?;
            output
                .format
                .print(json::Certificates::from(&list), || format_certificates(&list))
        }
        CertificateCommand::Rm { name } => {
            let found = labeled_secrets::find(&name, &[CERTIFICATE_LABEL, ORDER_LABEL]).await?;
            if found.is_empty() {
                bail!("there is no certificate or order {name}");
            }
            labeled_secrets::remove(found.into_values()).await?;
            say!("{name}");
            Ok(())
        }
        CertificateCommand::Import { file } => import(&file).await,
    }
}

fn read(path: &Path) -> anyhow::Result<String> {
    text_file::read(path).with_context(|| format!("read {}", path.display()))
}

fn has_expired(certificate: &Certificate) -> bool {
    certificate.not_after <= Timestamp::now().as_second()
}

/// Stores the certificate, and then removes the certificates that it replaces. Gateways see the changes in
/// this order, so they always have a certificate.
async fn set(name: &str, pem: &str, acme: Option<&str>) -> anyhow::Result<()> {
    let mut before = labeled_secrets::find(name, &[CERTIFICATE_LABEL]).await?;
    let secret = object_name("gateway", name, pem.as_bytes());
    let mut labels = json!({CERTIFICATE_LABEL: name});
    if let Some(acme) = acme {
        labels[ACME_LABEL] = json!(acme);
    }
    let is_stored = before.remove(&secret).is_some();
    if !is_stored {
        labeled_secrets::create(&secret, &labels, pem.as_bytes()).await?;
    }
    labeled_secrets::remove(before.into_values())
        .await
        .context("the new certificate is in use, but the old one is still there")
}

pub async fn fetch_list() -> anyhow::Result<CertificateList> {
    let response: Fallible<CertificateList> = skep_client::get("/skep/gateway/certificates").await?;
    Ok(response.into_result()?)
}

fn format_certificates(list: &CertificateList) -> String {
    let rows = list.certificates.iter().map(|row| {
        [
            text_or(Some(&row.title), "-"),
            join_or(&row.names, "-"),
            text_or(Some(&row.from), "-"),
            row.expires.as_deref().map_or("-".to_string(), relative_time),
            state_text(row),
        ]
    });
    let rows = render_table(&["NAME", "HOSTS", "FROM", "EXPIRES", "STATE"], rows)
        .unwrap_or_else(|| "no certificate, and no host that wants one".to_string());
    match &list.error {
        Some(blocker) => format!("{rows}\n\n{blocker}"),
        None => rows,
    }
}

fn state_text(row: &CertificateRow) -> String {
    let mut text = row.state.to_string();
    if !row.error.is_empty() {
        text.push_str(&format!(": {}", row.error));
    }
    if let Some(next) = &row.next {
        text.push_str(&format!(" (next try: {})", relative_time(next)));
    }
    text
}

/// One certificate resolver in Traefik's `acme.json` (pkg/provider/acme/account.go and provider.go).
#[derive(Debug, Deserialize)]
struct Resolver {
    #[serde(rename = "Certificates", default)]
    certificates: Option<Vec<TraefikCertificate>>,
}

/// One certificate in Traefik's `acme.json`. The certificate and its key are base64-encoded PEM.
#[derive(Debug, Deserialize)]
struct TraefikCertificate {
    certificate: String,
    key: String,
}

/// The certificates in an `acme.json` of Traefik v2 or v3: chain and key in PEM.
fn parse_acme_json(text: &str) -> anyhow::Result<Vec<(String, String)>> {
    const WRONG_FORMAT: &str = "it is not an acme.json of Traefik v2 or v3";
    let file: Value = serde_json::from_str(text).context(WRONG_FORMAT)?;
    // Traefik v1 has no resolvers.
    if file["Certificates"].is_array() {
        bail!(WRONG_FORMAT);
    }
    let resolvers: BTreeMap<String, Resolver> = serde_json::from_value(file).context(WRONG_FORMAT)?;
    let all = resolvers
        .into_values()
        .flat_map(|resolver| resolver.certificates.unwrap_or_default());
    let decoded = |text: &str| anyhow::Ok(String::from_utf8(STANDARD.decode(text)?)?);
    all.map(|entry| Ok((decoded(&entry.certificate)?, decoded(&entry.key)?)))
        .collect()
}

/// Imports the certificates in Traefik's `acme.json`. An unusable certificate does not stop the import of the
/// others.
async fn import(file: &Path) -> anyhow::Result<()> {
    let entries = parse_acme_json(&read(file)?).with_context(|| file.display().to_string())?;
    if entries.is_empty() {
        bail!("{} has no certificates", file.display());
    }
    let mut failed = 0;
    for (chain, key) in &entries {
        match bundle(chain, key) {
            Ok((_, certificate)) if has_expired(&certificate) => {
                say_error!("left out, because it has expired: {}", title(&certificate.names));
            }
            Ok((pem, certificate)) => {
                let name = title(&certificate.names);
                set(&name, &pem, Some(IMPORTED)).await?;
                say!("{name}");
            }
            Err(error) => {
                failed += 1;
                say_error!("a certificate cannot be used: {error}");
            }
        }
    }
    if failed > 0 {
        bail!("{failed} of {} certificates were not imported", entries.len());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use skep_model::api::certificates::CertificateState;

    use super::*;

    #[test]
    fn certificates_are_found_in_traefiks_file() {
        let chain = STANDARD.encode("CHAIN");
        let key = STANDARD.encode("KEY");
        let file = json!({
            "le": {
                "Account": {"Email": "ops@example.com", "PrivateKey": "eA==", "KeyType": "4096"},
                "Certificates": [{"domain": {"main": "a.example.com", "sans": ["b.example.com"]}, "certificate": chain, "key": key, "Store": "default"}],
            },
            "unused": {"Account": null, "Certificates": null},
        });
        assert_eq!(
            parse_acme_json(&file.to_string()).unwrap(),
            [("CHAIN".to_string(), "KEY".to_string())]
        );
        let v1 = json!({"Account": {}, "Certificates": [{"Domain": {"Main": "a.example.com"}, "Certificate": chain, "Key": key}]});
        assert!(parse_acme_json(&v1.to_string()).is_err());
        assert!(parse_acme_json("{}").unwrap().is_empty());
    }

    #[test]
    fn failed_order_shows_error_and_retry_time() {
        let row = CertificateRow {
            names: vec!["a.example.com".into()],
            title: "a.example.com".into(),
            state: CertificateState::Failed,
            error: "DNS problem".into(),
            next: Some("soon".into()),
            ..CertificateRow::default()
        };
        assert_eq!(state_text(&row), "failed: DNS problem (next try: soon)");
        let response = CertificateList {
            certificates: vec![row],
            error: Some("no certificate is ordered: port 80".into()),
            ..CertificateList::default()
        };
        let shown = format_certificates(&response);
        assert!(
            shown.contains("DNS problem") && shown.ends_with("port 80"),
            "{shown}"
        );
    }

    #[test]
    fn files_are_read_as_people_save_them() {
        let generated = rcgen::generate_simple_self_signed(["a.example.com".to_string()]).unwrap();
        let pem = generated.cert.pem() + &generated.signing_key.serialize_pem();
        for file in skep_saved_files::saved_files(&pem, Some("#")).unwrap() {
            let text = read(&file).unwrap();
            assert_eq!(bundle(&text, &text).unwrap().0, pem, "{file:?}");
        }
        let acme = json!({"le": {"Certificates": [{"certificate": "YQ==", "key": "Yg=="}]}});
        for file in skep_saved_files::saved_files(&format!("{acme:#}\n"), None).unwrap() {
            let entries = parse_acme_json(&read(&file).unwrap()).unwrap();
            assert_eq!(entries, [("a".to_string(), "b".to_string())], "{file:?}");
        }
    }
}
