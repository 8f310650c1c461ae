//! Configures BIND as the name server of two zones, which accept signed updates of TXT records.
//!
//! `example.com` already has the value "foreign" at `_acme-challenge`, and delegates the challenge of
//! `alias.example.com` by a CNAME. `example.org` has a second name server, at which nothing listens.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::command;

pub const PORT: u16 = 53;
pub const KEY_FILE: &str = "skep.key";
const TIMEOUT: Duration = Duration::from_secs(30);
/// Each zone, with the records that it has besides its first name server.
const ZONES: [(&str, &str); 2] = [
    (
        "example.com",
        "_acme-challenge TXT foreign\n_acme-challenge.alias CNAME delegated",
    ),
    ("example.org", "@ NS offline\noffline A 127.0.0.2"),
];

/// Writes the configuration into `directory`, and returns the command that serves it.
pub fn command(directory: &Path, address: Ipv4Addr, run: impl Fn(&str) -> Command) -> Result<Command> {
    let write = |name: &str, text: &str| {
        fs::write(directory.join(name), text).with_context(|| format!("write {name}"))
    };
    write(
        KEY_FILE,
        &command::run(Command::new("tsig-keygen").arg("skep"), TIMEOUT)?.ok()?,
    )?;
    let path = directory.display();
    let mut config = format!(
        r#"include "{path}/{KEY_FILE}";
controls {{}};
options {{
    directory "{path}"; pid-file none; session-keyfile none;
    listen-on {{ {address}; }}; listen-on-v6 {{ none; }};
    recursion no; notify no; dnssec-validation no; allow-transfer {{ any; }};
}};
"#
    );
    for (zone, records) in ZONES {
        let head = "$TTL 60\n@ SOA ns admin 1 60 60 60 60\n@ NS ns";
        write(zone, &format!("{head}\nns A {address}\n{records}\n"))?;
        config.push_str(&format!(
            r#"zone "{zone}" {{ type primary; file "{zone}"; update-policy {{ grant skep zonesub TXT; }}; }};"#
        ));
    }
    write("named.conf", &config)?;
    // Debian's AppArmor profile for /usr/sbin/named allows only the system's own configuration.
    command::run(Command::new("cp").arg("/usr/sbin/named").arg(directory), TIMEOUT)?.ok()?;
    let mut named = run(&format!("{path}/named"));
    named.args(["-g", "-n", "1", "-c", &format!("{path}/named.conf")]);
    Ok(named)
}

/// Succeeds once BIND has loaded all zones.
pub fn is_ready(address: Ipv4Addr, run: impl Fn(&str) -> Command) -> Result<Option<()>> {
    for (zone, _) in ZONES {
        dig(address, [zone, "SOA"], &run)?;
    }
    Ok(Some(()))
}

/// Returns the data of each record on a line. The response must contain the zone's SOA record.
pub fn dig(address: Ipv4Addr, query: [&str; 2], run: impl Fn(&str) -> Command) -> Result<String> {
    let mut dig = run("dig");
    dig.args(["+short", "+tcp", &format!("@{address}")]).args(query);
    let records = command::run(&mut dig, TIMEOUT)?.ok()?;
    ensure!(records.contains(" admin."), "no SOA record: {records}");
    Ok(records)
}
