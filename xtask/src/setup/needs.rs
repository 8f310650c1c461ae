//! Lists the packages and tools that builds, tests, demos and benchmarks need.

use std::path::Path;

use anyhow::Result;
use skep_tests::{engine, newest_nft, tools};

use super::programs::*;
use super::purpose::Purpose;
use crate::architecture::Architecture;

/// A tool or package that must be installed.
pub struct Need {
    pub purpose: Purpose,
    pub what: &'static str,
    pub why: &'static str,
    pub source: Source,
    pub is_there: fn() -> bool,
}

pub enum Source {
    Packages(&'static [&'static str]),
    /// A program from crates.io that needs none of the packages. Holds its name, its version, and options for `cargo install`.
    Crate(&'static str, &'static str, &'static [&'static str]),
    /// A custom installer that depends on some of the packages. The text describes the method and its duration.
    Other(&'static str, fn() -> Result<()>),
}

impl Need {
    pub fn packages(&self) -> &'static [&'static str] {
        match self.source {
            Source::Packages(packages) => packages,
            Source::Crate(..) | Source::Other(..) => &[],
        }
    }
}

pub const NEEDS: &[Need] = &[
    Need {
        purpose: Purpose::Programs,
        what: "a Rust compiler with a core for BPF",
        why: "compiles the eBPF programs; rustup's stable cannot",
        source: Source::Packages(&["rustc-web", "libstd-rust-web-dev-bpf"]),
        is_there: bpf_compiler,
    },
    Need {
        purpose: Purpose::Programs,
        what: "LLVM 22's development files",
        why: "bpf-linker is built against the LLVM of that compiler",
        source: Source::Packages(&[
            "llvm-22-dev",
            "libpolly-22-dev",
            "zlib1g-dev",
            "libzstd-dev",
            "libxml2-dev",
            "g++",
        ]),
        is_there: || bpf_linker() || installed("llvm-22-dev") && installed("libpolly-22-dev"),
    },
    Need {
        purpose: Purpose::Programs,
        what: "bpf-linker",
        why: "links the eBPF programs",
        source: Source::Other("cargo install, about a minute", install_linker),
        is_there: bpf_linker,
    },
    Need {
        purpose: Purpose::TestRunner,
        what: "cargo-nextest",
        why: "runs each test in its own process, with a time limit",
        // The default features add a TLS library for self-updates.
        source: Source::Crate("cargo-nextest", CARGO_NEXTEST, &["--no-default-features"]),
        is_there: cargo_nextest,
    },
    Need {
        purpose: Purpose::Agent,
        what: "cmake and a C compiler",
        why: "compile zlib-ng, which the gateway uses to compress responses",
        source: Source::Packages(&["cmake", "gcc", "make"]),
        is_there: || in_path("cmake") && in_path("cc") && in_path("make"),
    },
    Need {
        purpose: Purpose::Nodes,
        what: "dockerd and a docker CLI",
        why: "each node runs a dockerd of its own; the CLI drives them",
        source: Source::Packages(&["docker.io"]),
        is_there: || in_path("dockerd") && in_path("containerd") && in_path("docker"),
    },
    Need {
        purpose: Purpose::Nodes,
        what: "a static busybox",
        why: "the test images are built from it, so no registry is needed",
        source: Source::Packages(&["busybox-static"]),
        is_there: static_busybox,
    },
    Need {
        purpose: Purpose::Nodes,
        what: "ip",
        why: "links between the nodes",
        source: Source::Packages(&["iproute2"]),
        is_there: || in_path("ip"),
    },
    Need {
        purpose: Purpose::Nodes,
        what: "iptables",
        why: "dockerd's rules",
        source: Source::Packages(&["iptables"]),
        is_there: || in_path("iptables"),
    },
    Need {
        purpose: Purpose::Nodes,
        what: "nft",
        why: "the agent's masquerade rules, and tests that read them",
        source: Source::Packages(&["nftables"]),
        is_there: || in_path("nft"),
    },
    Need {
        purpose: Purpose::Tests,
        what: "bpftool",
        why: "tests use it to inspect programs and maps",
        source: Source::Packages(&["bpftool"]),
        is_there: || in_path("bpftool"),
    },
    Need {
        purpose: Purpose::Tests,
        what: "Python with venv",
        why: "tests run the Docker SDK for Python and Ansible",
        source: Source::Packages(&["python3", "python3-venv"]),
        is_there: || has_venv("/usr/bin/python3") || has_venv("python3"),
    },
    Need {
        purpose: Purpose::Tests,
        what: "Node and npm",
        why: "tests run dockerode, and a browser through playwright",
        source: Source::Packages(&["nodejs", "npm"]),
        is_there: || in_path("node") && in_path("npm"),
    },
    Need {
        purpose: Purpose::Tests,
        what: "Chromium and the font Inter",
        why: "tests open the dashboard; their screenshot is in the README",
        source: Source::Packages(&["chromium", "fonts-inter"]),
        is_there: || in_path("chromium") && Path::new("/usr/share/fonts/opentype/inter").is_dir(),
    },
    Need {
        purpose: Purpose::Tests,
        what: "PHP, Django, gunicorn and a WebSocket server",
        why: "tests use them in a browser, through the gateway",
        source: Source::Packages(&[
            "php-cli",
            "python3-django",
            "python3-gunicorn",
            "python3-websockets",
        ]),
        is_there: || {
            in_path("php")
                && ["python3-django", "python3-gunicorn", "python3-websockets"]
                    .into_iter()
                    .all(installed)
        },
    },
    Need {
        purpose: Purpose::Tests,
        what: "Prometheus",
        why: "tests run its discovery of Swarm services, and have it read Skep's metrics",
        source: Source::Packages(&["prometheus"]),
        is_there: || in_path("prometheus"),
    },
    Need {
        purpose: Purpose::Tests,
        what: "dig and dnsmasq",
        why: "tests resolve the swarm's names from outside",
        source: Source::Packages(&["bind9-dnsutils", "dnsmasq-base"]),
        is_there: || in_path("dig") && in_path("dnsmasq"),
    },
    Need {
        purpose: Purpose::Tests,
        what: "rsync, tools for ACLs and extended attributes, and mkfs for ext4, XFS and btrfs",
        why: "tests copy folders on these file systems, and rsync compares the result",
        source: Source::Packages(&["rsync", "acl", "attr", "e2fsprogs", "xfsprogs", "btrfs-progs"]),
        is_there: || {
            [
                "rsync",
                "setfacl",
                "setfattr",
                "mkfs.ext4",
                "mkfs.xfs",
                "mkfs.btrfs",
            ]
            .into_iter()
            .all(in_path)
        },
    },
    Need {
        purpose: Purpose::Tests,
        what: "PostgreSQL, SQLite and Redis",
        why: "tests move their data between nodes",
        source: Source::Packages(&["postgresql", "sqlite3", "redis-tools"]),
        is_there: || installed("postgresql") && in_path("sqlite3") && in_path("redis-check-aof"),
    },
    Need {
        purpose: Purpose::Tests,
        what: "libfaketime",
        why: "tests change the clock of one node with it",
        source: Source::Packages(&["libfaketime"]),
        is_there: || installed("libfaketime"),
    },
    Need {
        purpose: Purpose::Tests,
        what: "restic",
        why: "tests that backups of volumes can be read without Skep",
        source: Source::Packages(&["restic"]),
        is_there: || in_path("restic"),
    },
    Need {
        purpose: Purpose::Tests,
        what: "SeaweedFS",
        why: "the S3 server that backups are tested against",
        source: Source::Other("micromamba, a few seconds", install_seaweedfs),
        // A missing micromamba must not block all other tests. The S3 test then fails and says what to do.
        is_there: || seaweedfs() || !in_path("micromamba"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "bpftool",
        why: "reads the run times of the eBPF programs",
        source: Source::Packages(&["bpftool"]),
        is_there: || in_path("bpftool"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "rsync and mkfs for ext4 and XFS",
        why: "a move of data is measured on both file systems, beside rsync",
        source: Source::Packages(&["rsync", "e2fsprogs", "xfsprogs"]),
        is_there: || ["rsync", "mkfs.ext4", "mkfs.xfs"].into_iter().all(in_path),
    },
    Need {
        purpose: Purpose::Certificates,
        what: "pebble and curl",
        why: "the ACME server that tests and a demo order certificates from, and a client",
        source: Source::Packages(&["pebble", "curl"]),
        is_there: || in_path("pebble") && in_path("pebble-challtestsrv") && in_path("curl"),
    },
    Need {
        purpose: Purpose::Tests,
        what: "the Docker SDK for Python, Ansible, dockerode and playwright",
        why: "tests drive nodes and a browser with them",
        source: Source::Other("about a minute", tools::install),
        is_there: tools::are_installed,
    },
    Need {
        purpose: Purpose::Tests,
        what: "HAProxy",
        why: "sends the PROXY protocol to the gateway",
        source: Source::Packages(&["haproxy"]),
        is_there: || in_path("haproxy"),
    },
    Need {
        purpose: Purpose::Tests,
        what: "BIRD",
        why: "exports the agent's anycast routes by BGP",
        source: Source::Packages(&["bird2"]),
        is_there: || in_path("bird"),
    },
    Need {
        purpose: Purpose::Tests,
        what: "jq and the AWS CLI",
        why: "the hooks for floating IPs use them",
        source: Source::Packages(&["jq", "awscli"]),
        is_there: || in_path("jq") && in_path("aws"),
    },
    Need {
        purpose: Purpose::Tests,
        what: "radvd",
        why: "sends router advertisements to IPv6-only nodes",
        source: Source::Packages(&["radvd"]),
        is_there: || in_path("radvd"),
    },
    Need {
        purpose: Purpose::Tests,
        what: "the newest nft of Debian",
        why: "tests that it accepts the agent's rules, too",
        source: Source::Other("mmdebstrap, a few seconds", newest_nft::install),
        is_there: newest_nft::is_installed,
    },
    Need {
        purpose: Purpose::Tests,
        what: "the newest Docker Engine of Debian",
        why: "most cluster tests run on it",
        source: Source::Other("mmdebstrap, about 10 seconds", engine::install_newest),
        is_there: engine::is_newest_installed,
    },
    Need {
        purpose: Purpose::Lint,
        what: "cargo-deny",
        why: "checks licences and bans",
        source: Source::Crate("cargo-deny", CARGO_DENY, &[]),
        is_there: cargo_deny,
    },
    Need {
        purpose: Purpose::Machines,
        what: "systemd-nspawn",
        why: "boots the machines",
        source: Source::Packages(&["systemd-container"]),
        is_there: || in_path("systemd-nspawn"),
    },
    Need {
        purpose: Purpose::Trees,
        what: "mmdebstrap",
        why: "unpacks Debian's packages for test machines, and those of other releases",
        source: Source::Packages(&["mmdebstrap"]),
        is_there: || in_path("mmdebstrap"),
    },
    Need {
        purpose: Purpose::Package,
        what: "dpkg-shlibdeps",
        why: "finds the libraries that the package depends on",
        source: Source::Packages(&["dpkg-dev"]),
        is_there: || in_path("dpkg-shlibdeps"),
    },
    Need {
        purpose: Purpose::Package,
        what: "cargo-deb",
        why: "makes Debian packages",
        source: Source::Crate("cargo-deb", CARGO_DEB, &[]),
        is_there: cargo_deb,
    },
    Need {
        purpose: Purpose::AptRepository,
        what: "apt-ftparchive and GnuPG",
        why: "list and sign the packages of an apt repository",
        source: Source::Packages(&["apt-utils", "gpg", "gpg-agent"]),
        is_there: || in_path("apt-ftparchive") && in_path("gpg") && in_path("gpg-agent"),
    },
    Need {
        purpose: Purpose::Rpm,
        what: "rpmbuild, rpmsign and createrepo_c",
        why: "make the rpm package, sign it, and list it in a repository",
        source: Source::Packages(&["rpm", "createrepo-c"]),
        is_there: || in_path("rpmbuild") && in_path("rpmsign") && in_path("createrepo_c"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "keepalived",
        why: "the baseline for floating IP failover",
        source: Source::Packages(&["keepalived"]),
        is_there: || in_path("keepalived"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "ethtool",
        why: "turns off segmentation offload, for streams between nodes",
        source: Source::Packages(&["ethtool"]),
        is_there: || in_path("ethtool"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "stress-ng",
        why: "keeps the CPUs busy, to measure nodes under load",
        source: Source::Packages(&["stress-ng"]),
        is_there: || in_path("stress-ng"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "wireguard-go",
        why: "the baseline for encrypted networks",
        source: Source::Packages(&["wireguard-go", "wireguard-tools"]),
        is_there: || in_path("wireguard-go") && in_path("wg"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "HAProxy, nginx and Caddy",
        why: "the baselines for the gateway",
        source: Source::Packages(&["haproxy", "nginx", "caddy"]),
        is_there: || in_path("haproxy") && in_path("nginx") && in_path("caddy"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "wrk and h2load",
        why: "HTTP load generators",
        source: Source::Packages(&["wrk", "nghttp2-client"]),
        is_there: || in_path("wrk") && in_path("h2load"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "openssl",
        why: "makes the certificate for the gateway and the other proxies",
        source: Source::Packages(&["openssl"]),
        is_there: || in_path("openssl"),
    },
    Need {
        purpose: Purpose::VirtualMachine,
        what: "qemu",
        why: "runs the other kernel",
        source: Source::Packages(&["qemu-system-x86"]),
        is_there: || in_path("qemu-system-x86_64"),
    },
    Need {
        purpose: Purpose::VirtualMachine,
        what: "virtiofsd",
        why: "gives the guest this machine's files",
        source: Source::Packages(&["virtiofsd"]),
        // Debian 12 has it with qemu.
        is_there: || VIRTIOFSD.iter().any(|path| Path::new(path).exists()),
    },
    Need {
        purpose: Purpose::VirtualMachine,
        what: "modprobe",
        why: "finds the kernel's modules",
        source: Source::Packages(&["kmod"]),
        is_there: || in_path("modprobe"),
    },
    Need {
        purpose: Purpose::Arm64,
        what: "a C compiler for arm64",
        why: "compiles ring and zlib-ng, and links the program",
        source: Source::Packages(&["gcc-aarch64-linux-gnu", "libc6-dev-arm64-cross"]),
        is_there: || {
            in_path("aarch64-linux-gnu-gcc") && Architecture::Arm64.cross_root().join("lib/libc.so").exists()
        },
    },
    Need {
        purpose: Purpose::Arm64,
        what: "Rust's standard library for arm64",
        why: "is a part of the program",
        source: Source::Other("rustup target add, a few seconds", install_arm64_library),
        is_there: arm64_library,
    },
    Need {
        purpose: Purpose::Arm64,
        what: "qemu-aarch64",
        why: "runs the program, which writes its own man pages and lists its licences",
        source: Source::Packages(&["qemu-user"]),
        is_there: || in_path("qemu-aarch64"),
    },
    Need {
        purpose: Purpose::Arm64Machine,
        what: "qemu for arm64",
        why: "runs the kernel for arm64",
        source: Source::Packages(&["qemu-system-arm"]),
        is_there: || in_path("qemu-system-aarch64"),
    },
];

/// The path of virtiofsd in Debian 13 and later, and in Debian 12.
pub const VIRTIOFSD: [&str; 2] = ["/usr/libexec/virtiofsd", "/usr/lib/qemu/virtiofsd"];
