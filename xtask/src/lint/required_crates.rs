//! Checks that Skep still uses the ten packages that the project's owner chose. A package is used if code
//! outside tests names one of its items. A line in a manifest is not enough.

use anyhow::{Context, Result, ensure};

use super::modules::{self, Read};

/// The root file of a crate, and the packages that this crate must use.
const REQUIRED: &[(&str, &[&str])] = &[
    ("agent/node/src/lib.rs", &["tokio"]),
    ("agent/docker/src/lib.rs", &["bollard"]),
    ("agent/network/src/lib.rs", &["rtnetlink", "netlink-packet-route"]),
    ("control/manager/src/lib.rs", &["openraft"]),
    ("dns/src/lib.rs", &["hickory-server"]),
    ("ebpf/loader/src/lib.rs", &["aya"]),
    ("ingress/gateway/src/lib.rs", &["pingora-core", "pingora-proxy"]),
    ("agent/wireguard/src/lib.rs", &["wireguard-control"]),
    // aya-log has two halves. The eBPF programs write the log, and `cargo xtask demo --trace` reads it.
    ("ebpf/programs/src/bin/datapath/main.rs", &["aya-log-ebpf"]),
    ("tests/tracer/src/main.rs", &["aya-log"]),
];

pub fn run() -> Result<()> {
    let read = |file: &str| {
        std::fs::read_to_string(skep_tests::workspace().join(file)).with_context(|| format!("read {file}"))
    };
    REQUIRED
        .iter()
        .try_for_each(|(root, packages)| check(root, packages, &read))
}

fn check(root: &str, packages: &[&str], read: Read) -> Result<()> {
    let used = modules::path_roots(root, read)?;
    for package in packages {
        ensure!(
            used.contains(&package.replace('-', "_")),
            "the crate of {root} no longer uses {package}, which the project's owner requires. If the code has moved, update {}",
            file!()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_module(code: &str) -> Result<()> {
        let read = |file: &str| Ok(if file == "src/lib.rs" { "mod child;" } else { code }.to_string());
        check("src/lib.rs", &["hickory-server"], &read)
    }

    #[test]
    fn imports_and_calls_count() {
        check_module("use hickory_server::{Server, store};").unwrap();
        check_module("fn f() { hickory_server::version(); }").unwrap();
    }

    #[test]
    fn tests_comments_and_placeholders_do_not_count() {
        for code in [
            "use hickory_proto::op::Message;",
            "use hickory_server as _;",
            "/// hickory_server::Server\nconst S: &str = \"hickory_server::Server\";",
            "#[cfg(test)] mod tests { use hickory_server::Server; }",
            "#[cfg(test)] use hickory_server::Server;",
        ] {
            let error = check_module(code).unwrap_err().to_string();
            assert!(error.contains("no longer uses hickory-server"), "{code}: {error}");
        }
    }
}
