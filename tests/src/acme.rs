//! An ACME server for tests: Let's Encrypt's own `pebble`, with a DNS server that resolves every name to one
//! address. For the DNS challenge, the DNS server is BIND instead (`acme/bind.rs`).
//!
//! Like the real server, `pebble` connects to that address to validate names. It signs certificates that
//! nobody trusts.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::runs::Process;
use crate::{command, target_dir, until};

mod bind;

const PORT: u16 = 14000;
const MANAGEMENT_PORT: u16 = 15000;
const DNS_PORT: u16 = 8053;
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The server's own address, and the ports on which it validates challenges.
#[derive(Clone, Copy, Debug)]
pub struct AcmeEndpoints {
    /// The server's own address. On loopback, each server needs a different one.
    pub address: Ipv4Addr,
    pub names_lead_to: Ipv4Addr,
    /// For http-01: 80, except on loopback.
    pub http: u16,
    /// For tls-alpn-01: 443, except on loopback.
    pub https: u16,
}

/// Serves until it is dropped.
pub struct AcmeServer {
    endpoints: AcmeEndpoints,
    dir: PathBuf,
    roots: String,
    programs: Vec<Child>,
}

impl AcmeServer {
    /// `run` makes the command for a program: [`Command::new`], or [`crate::namespaces::Namespaces::command`]
    /// of a client or node.
    ///
    /// # Errors
    /// If the programs are not installed (`cargo xtask setup`), or do not serve.
    pub fn start(endpoints: AcmeEndpoints, run: impl Fn(&str) -> Command) -> Result<AcmeServer> {
        Self::start_with(endpoints, false, run)
    }

    /// As [`AcmeServer::start`], with BIND on port 53 of the server's address. No host name leads to the
    /// swarm, so only the DNS challenge can succeed.
    ///
    /// # Errors
    /// If the programs are not installed, or do not serve.
    pub fn start_with_bind(endpoints: AcmeEndpoints, run: impl Fn(&str) -> Command) -> Result<AcmeServer> {
        Self::start_with(endpoints, true, run)
    }

    fn start_with(
        endpoints: AcmeEndpoints,
        has_bind: bool,
        run: impl Fn(&str) -> Command,
    ) -> Result<AcmeServer> {
        static NUMBER: AtomicUsize = AtomicUsize::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let dir = target_dir().join(format!("acme-{}-{number}", std::process::id()));
        fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
        let mut server = AcmeServer {
            endpoints,
            dir,
            roots: String::new(),
            programs: Vec::new(),
        };
        let (certificate, key) = (server.dir.join("cert.pem"), server.dir.join("key.pem"));
        server.roots = self_signed(endpoints.address, &key)?;
        server.write("cert.pem", &server.roots)?;
        let at = |port: u16| format!("{}:{port}", endpoints.address);
        let config = json!({"pebble": {
            "listenAddress": at(PORT),
            "managementListenAddress": at(MANAGEMENT_PORT),
            "certificate": certificate,
            "privateKey": key,
            "httpPort": endpoints.http,
            "tlsPort": endpoints.https,
        }});
        let config = server.write("config.json", &config.to_string())?;
        let (dns, dns_port) = match has_bind {
            true => (bind::command(&server.dir, endpoints.address, &run)?, bind::PORT),
            false => (static_dns(endpoints, &run), DNS_PORT),
        };
        server.spawn("dns", dns)?;
        if has_bind {
            until("BIND", START_TIMEOUT, || bind::is_ready(endpoints.address, &run))
                .with_context(|| server.dns_log())?;
        }
        let mut pebble = run("pebble");
        pebble
            .arg("-config")
            .arg(config)
            .args(["-dnsserver", &at(dns_port)]);
        // By default, pebble randomly delays validations, rejects nonces and reuses authorizations.
        pebble.args(["-strict"]).envs([
            ("PEBBLE_VA_NOSLEEP", "1"),
            ("PEBBLE_WFE_NONCEREJECT", "0"),
            ("PEBBLE_AUTHZREUSE", "0"),
        ]);
        server.spawn("pebble", pebble)?;
        until("the ACME server", START_TIMEOUT, || {
            let sockets = command::run(run("cat").arg("/proc/net/tcp"), START_TIMEOUT)?.ok()?;
            Ok(server.is_listening(&sockets).then_some(()))
        })
        .with_context(|| server.log())?;
        Ok(server)
    }

    /// The address for `skep.gateway.acme`.
    pub fn url(&self) -> String {
        format!("https://{}:{PORT}/dir", self.endpoints.address)
    }

    /// Returns the root certificates in PEM, for `skep.gateway.acme-ca`.
    pub fn roots(&self) -> &str {
        &self.roots
    }

    /// Returns the server's output so far: each request, and the result of each validation.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("pebble.log")).unwrap_or_default()
    }

    /// Returns the DNS server's output so far.
    pub fn dns_log(&self) -> String {
        fs::read_to_string(self.dir.join("dns.log")).unwrap_or_default()
    }

    /// The file with the TSIG key that may update BIND's zones.
    pub fn key_file(&self) -> PathBuf {
        self.dir.join(bind::KEY_FILE)
    }

    /// Returns the values of all TXT records in one of BIND's zones, each with quotes.
    ///
    /// # Errors
    /// If BIND does not respond.
    pub fn txt_values(&self, zone: &str, run: impl Fn(&str) -> Command) -> Result<Vec<String>> {
        let records = bind::dig(self.endpoints.address, [zone, "AXFR"], run)?;
        let values = records.lines().filter(|line| line.starts_with('"'));
        Ok(values.map(str::to_string).collect())
    }

    fn write(&self, name: &str, text: &str) -> Result<PathBuf> {
        let path = self.dir.join(name);
        fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
        Ok(path)
    }

    fn spawn(&mut self, name: &str, mut command: Command) -> Result<()> {
        let path = self.dir.join(format!("{name}.log"));
        let log = File::create(&path).with_context(|| format!("make {}", path.display()))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let line = command::describe(&command);
        let program = command
            .spawn()
            .with_context(|| format!("start `{line}`: run 'cargo xtask setup'"))?;
        self.programs.push(program);
        Ok(())
    }

    /// `sockets` is the content of /proc/net/tcp. Its addresses are little-endian, and state 0A means
    /// listening (proc(5)).
    fn is_listening(&self, sockets: &str) -> bool {
        let own = format!(
            "{:08X}:{PORT:04X} 00000000:0000 0A",
            u32::from_le_bytes(self.endpoints.address.octets())
        );
        sockets.contains(&own)
    }
}

/// A DNS server that resolves every name to one address.
fn static_dns(endpoints: AcmeEndpoints, run: impl Fn(&str) -> Command) -> Command {
    let at = |port: u16| format!("{}:{port}", endpoints.address);
    let mut dns = run("pebble-challtestsrv");
    dns.args(["-dns01", &at(DNS_PORT), "-management", &at(DNS_PORT + 1)]);
    dns.args([
        "-http01",
        "",
        "-https01",
        "",
        "-tlsalpn01",
        "",
        "-defaultIPv6",
        "",
    ]);
    dns.args(["-defaultIPv4", &endpoints.names_lead_to.to_string()]);
    dns
}

impl Drop for AcmeServer {
    fn drop(&mut self) {
        for program in &mut self.programs {
            // In other namespaces, the program is the child of the `nsenter` that was started.
            let inner = Process::child_of(program.id());
            let pid = inner.map_or_else(
                |_| i32::try_from(program.id()).unwrap_or_default(),
                |inner| inner.pid,
            );
            let ended = kill(Pid::from_raw(pid), Signal::SIGKILL).map_err(anyhow::Error::from);
            if let Err(error) = ended.and_then(|()| Ok(program.wait()?)) {
                eprintln!("end of the ACME server: {error}");
            }
        }
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            eprintln!("remove {}: {error}", self.dir.display());
        }
    }
}

/// Writes a new key to `key`, and returns a self-signed certificate for `address` as PEM. This uses openssl,
/// because xtask links the harness and would otherwise compile a crypto library before its first step.
fn self_signed(address: Ipv4Addr, key: &Path) -> Result<String> {
    let mut openssl = Command::new("openssl");
    // The default configuration makes a CA's certificate, which rustls does not accept from a server.
    openssl.args(["req", "-x509", "-config", "/dev/null", "-noenc", "-days", "3650"]);
    openssl.args(["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]);
    openssl.args([
        "-subj",
        "/CN=pebble",
        "-addext",
        &format!("subjectAltName=IP:{address}"),
    ]);
    Ok(command::run(openssl.arg("-keyout").arg(key), START_TIMEOUT)?.ok()? + "\n")
}
