//! `skep gateway dns-challenge`: sets, lists and removes the DNS providers through which certificates are
//! validated. Each domain has a secret, which `ingress/acme/src/core/dns_challenge.rs` describes.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::{ArgGroup, Args, Subcommand};
use http::uri::Authority;
use serde_json::json;
use skep_acme::core::dns_challenge::{CLOUDFLARE_API, DnsChallenge, Provider};
use skep_acme::core::names::{object_name, suffixes};
use skep_acme::core::tsig::TsigKey;
use skep_client::output::Output;
use skep_common::text_file;
use skep_host::{say, say_error};
use skep_model::api::certificates::DnsChallengeRow;
use skep_model::duration;
use skep_model::shell::{inline, quote};
use skep_orchestrator::gateway::DNS_CHALLENGE_LABEL;
use skep_routing::settings::can_be_ordered;

use super::certificate::fetch_list;
use crate::commands::json;
use crate::commands::labeled_secrets;
use crate::commands::tables::table;

const DNS_PORT: u16 = 53;
/// The max value of `--wait`, in seconds. An order expires after an hour.
const MAX_WAIT_S: i64 = 30 * 60;

#[derive(Debug, Subcommand)]
pub enum DnsChallengeCommand {
    /// Validate a domain and its subdomains through this DNS provider, replacing any earlier one
    Set(SetOptions),
    /// List the domains with their providers, wildcards and errors
    Ls(Output),
    /// Remove a domain's provider. Its hosts are then validated on ports 80 and 443
    Rm {
        #[arg(value_parser = parse_domain)]
        domain: String,
    },
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("provider").required(true).args(["cloudflare", "rfc2136", "program"]))]
pub struct SetOptions {
    /// Such as example.com
    #[arg(value_parser = parse_domain)]
    domain: String,
    /// Use Cloudflare, with the API token in this file; '-' reads standard input
    #[arg(long, value_name = "FILE")]
    cloudflare: Option<PathBuf>,
    /// Send dynamic updates to this name server, e.g. ns1.example.com or 192.0.2.53:5353
    #[arg(long, value_name = "SERVER", requires = "key", value_parser = parse_server)]
    rfc2136: Option<String>,
    /// The TSIG key for --rfc2136, as tsig-keygen prints it; '-' reads standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["cloudflare", "program"])]
    key: Option<PathBuf>,
    /// Run this program with 'present' or 'cleanup', the record's name and its value. Every manager needs it
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// Find the zone's name servers through this resolver, if internal DNS hides the public zone
    #[arg(long, value_name = "ADDRESS", value_parser = parse_resolver)]
    resolver: Option<SocketAddr>,
    /// Wait this long for a new record, e.g. 2m, instead of querying the zone's name servers
    #[arg(long, value_name = "DURATION", value_parser = parse_wait)]
    wait: Option<i64>,
    /// If _acme-challenge is a CNAME, write the record to its target
    #[arg(long)]
    follow_cname: bool,
}

fn parse_domain(text: &str) -> Result<String, &'static str> {
    let domain = text.trim_end_matches('.').to_ascii_lowercase();
    can_be_ordered(&domain)
        .then_some(domain)
        .ok_or("expected a domain such as example.com, without a wildcard")
}

fn parse_resolver(text: &str) -> Result<SocketAddr, &'static str> {
    let without_port = text.parse::<IpAddr>().map(|address| (address, DNS_PORT).into());
    without_port
        .or_else(|_| text.parse())
        .map_err(|_| "expected an IP address, optionally with a port")
}

/// Returns `HOST:PORT`.
fn parse_server(text: &str) -> Result<String, &'static str> {
    if let Ok(address) = parse_resolver(text) {
        return Ok(address.to_string());
    }
    let server = match text.contains(':') {
        true => text.to_string(),
        false => format!("{text}:{DNS_PORT}"),
    };
    let is_valid = |parsed: Authority| !parsed.host().is_empty() && parsed.port().is_some();
    let is_valid = !server.contains('@') && server.parse().is_ok_and(is_valid);
    is_valid.then_some(server).ok_or("expected HOST or HOST:PORT")
}

fn parse_wait(text: &str) -> Result<i64, &'static str> {
    let seconds = duration::parse(text).map(|nanos| nanos / 1_000_000_000);
    let seconds = seconds.filter(|seconds| (1..=MAX_WAIT_S).contains(seconds));
    seconds.ok_or("expected a duration from 1s to 30m, such as 2m")
}

/// # Errors
/// Fails if a file is invalid, or if the agent is unreachable or rejects the request.
pub async fn run(command: DnsChallengeCommand) -> anyhow::Result<()> {
    match command {
        DnsChallengeCommand::Set(options) => set(options).await,
        DnsChallengeCommand::Ls(output) => {
            let rows = fetch_list().await?.dns_challenges;
            let document: Vec<json::DnsChallenge> = json::list(&rows);
            output.format.print(document, || format_rows(&rows))
        }
        DnsChallengeCommand::Rm { domain } => rm(&domain).await,
    }
}

/// Checks that each wildcard is in a domain that has a provider.
pub async fn check_wildcards(wildcards: &[String]) -> anyhow::Result<()> {
    for wildcard in wildcards {
        let rows = fetch_list().await?.dns_challenges;
        let domain = wildcard.trim_start_matches("*.").to_ascii_lowercase();
        ensure!(
            suffixes(&domain).any(|suffix| rows.iter().any(|row| row.domain == suffix)),
            "{wildcard} needs a DNS provider: run {} first",
            inline(&format!("skep gateway dns-challenge set {}", quote(&domain)))
        );
    }
    Ok(())
}

fn read(path: &Path) -> anyhow::Result<String> {
    text_file::read_or_stdin(path).with_context(|| format!("read {}", path.display()))
}

fn provider(options: &SetOptions) -> anyhow::Result<Provider> {
    if let Some(file) = &options.cloudflare {
        let token = read(file)?.trim().to_string();
        ensure!(
            !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()),
            "--cloudflare {}: the file must contain only the API token",
            file.display()
        );
        let api_url = CLOUDFLARE_API.to_string();
        return Ok(Provider::Cloudflare { api_url, token });
    }
    if let (Some(server), Some(file)) = (options.rfc2136.clone(), &options.key) {
        let key = TsigKey::parse(&read(file)?).with_context(|| format!("--key {}", file.display()))?;
        return Ok(Provider::Rfc2136 { server, key });
    }
    let path = options.program.clone().filter(|path| path.is_absolute());
    let path = path.context("--program needs an absolute path, which every manager has")?;
    Ok(Provider::Program { path })
}

/// Stores the new provider, and then removes the old one.
async fn set(options: SetOptions) -> anyhow::Result<()> {
    let domain = &options.domain;
    let challenge = DnsChallenge {
        provider: provider(&options)?,
        resolver: options.resolver,
        wait_s: options.wait,
        follow_cname: options.follow_cname,
    };
    let before = labeled_secrets::find(domain, &[DNS_CHALLENGE_LABEL]).await?;
    // Use a random name. A name derived from the content would reveal a hash of the credentials.
    let nonce: [u8; 8] = rand::random();
    let name = object_name("gateway-dns", domain, &nonce);
    let data = serde_json::to_vec(&challenge)?;
    labeled_secrets::create(&name, &json!({DNS_CHALLENGE_LABEL: domain}), &data).await?;
    labeled_secrets::remove(before.into_values())
        .await
        .context("the new provider is in use, but the old one is still stored")?;
    say!("{domain} is validated through {}", challenge.provider);
    if let Some(error) = fetch_list().await?.error {
        say_error!("{error}");
    }
    Ok(())
}

async fn rm(domain: &str) -> anyhow::Result<()> {
    let rows = fetch_list().await?.dns_challenges;
    let Some(row) = rows.iter().find(|row| row.domain == domain) else {
        bail!("{domain} has no DNS provider");
    };
    ensure!(
        row.wildcards.is_empty(),
        "{} needs this provider. First list the wildcards to keep: skep gateway on --set wildcards=LIST",
        row.wildcards.join(", ")
    );
    let found = labeled_secrets::find(domain, &[DNS_CHALLENGE_LABEL]).await?;
    labeled_secrets::remove(found.into_values()).await?;
    say!("{domain}");
    Ok(())
}

fn format_rows(list: &[DnsChallengeRow]) -> String {
    if list.is_empty() {
        return "no domain has a DNS provider: see docs/guides/wildcard-certificates.md".to_string();
    }
    let mut rows = table(&["DOMAIN", "PROVIDER", "WILDCARDS"]);
    let mut errors = String::new();
    for row in list {
        rows.add_row([&row.domain, &row.provider, &row.wildcards.join(", ")]);
        for error in &row.errors {
            errors.push_str(&format!("\nerror: {}: {error}", row.domain));
        }
    }
    format!("{rows}\n{errors}").trim_end().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_get_the_default_port() {
        for (text, expected) in [
            ("ns1.example.com", "ns1.example.com:53"),
            ("ns1.example.com:5353", "ns1.example.com:5353"),
            ("192.0.2.1", "192.0.2.1:53"),
            ("2001:db8::1", "[2001:db8::1]:53"),
        ] {
            assert_eq!(parse_server(text).as_deref(), Ok(expected));
        }
        for invalid in ["", "ns1:", "ns1:dns", "tcp://ns1", "a b", "me@ns1"] {
            assert!(parse_server(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn credentials_are_read_as_people_save_them() {
        let read = |cloudflare: Option<&Path>, key: Option<&Path>| {
            let options = SetOptions {
                domain: "example.com".into(),
                cloudflare: cloudflare.map(PathBuf::from),
                rfc2136: Some("ns1.example.com:53".into()),
                key: key.map(PathBuf::from),
                program: None,
                resolver: None,
                wait: None,
                follow_cname: false,
            };
            json!(provider(&options).unwrap())
        };
        for file in skep_saved_files::saved_files("abc-DEF_1\n", None).unwrap() {
            assert_eq!(
                read(Some(&file), None)["cloudflare"]["token"],
                "abc-DEF_1",
                "{file:?}"
            );
        }
        let key = "key \"acme\" {\n\talgorithm hmac-sha256;\n\tsecret \"c2VjcmV0\";\n};\n";
        let expected = json!(TsigKey::parse(key).unwrap());
        for file in skep_saved_files::saved_files(key, Some("#")).unwrap() {
            assert_eq!(read(None, Some(&file))["rfc2136"]["key"], expected, "{file:?}");
        }
    }
}
