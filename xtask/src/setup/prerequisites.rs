//! Lists the packages and tools that builds, tests, demos and benchmarks need.

use std::path::Path;

use anyhow::Result;
use skep_tests::{engine, newest_nft, systemd_resolved, tools};

use super::bpf;
use super::programs::*;
use super::purpose::Purpose;
use crate::architecture::Architecture;
use crate::javascript;

/// A tool or package that must be installed.
pub struct Prerequisite {
    pub purpose: Purpose,
    pub name: &'static str,
    pub reason: &'static str,
    pub source: Source,
    pub is_installed: fn() -> bool,
}

pub enum Source {
    /// Debian packages. `a|b` means `a` in a release that has it, and otherwise `b`. They are unpacked if their
    /// installation would remove other packages.
    Packages(&'static [&'static str]),
    /// Debian packages that are always unpacked, because they often conflict with others.
    Unpacked(&'static [&'static str]),
    /// A program from crates.io that needs none of the packages. Holds its name, its version, and options for
    /// `cargo install`.
    Crate(&'static str, &'static str, &'static [&'static str]),
    /// A custom installer that depends on some of the packages. The text describes the method and its
    /// duration.
    Custom(&'static str, fn() -> Result<()>),
}

impl Prerequisite {
    pub fn packages(&self) -> &'static [&'static str] {
        match self.source {
            Source::Packages(packages) | Source::Unpacked(packages) => packages,
            Source::Crate(..) | Source::Custom(..) => &[],
        }
    }
}

pub const PREREQUISITES: &[Prerequisite] = &[
    Prerequisite {
        purpose: Purpose::Ebpf,
        name: "a Rust compiler for BPF and bpf-linker",
        reason: "build the eBPF programs",
        source: Source::Custom(
            "rustup or apt, and cargo install, about two minutes",
            bpf::install,
        ),
        is_installed: bpf::is_installed,
    },
    Prerequisite {
        purpose: Purpose::TestRunner,
        name: "cargo-nextest",
        reason: "runs each test in its own process, with a time limit",
        // The default features add a TLS library for self-updates.
        source: Source::Crate("cargo-nextest", CARGO_NEXTEST_VERSION, &["--no-default-features"]),
        is_installed: has_cargo_nextest,
    },
    Prerequisite {
        purpose: Purpose::Agent,
        name: "a C compiler",
        reason: "compiles ring and mimalloc",
        source: Source::Packages(&["gcc"]),
        is_installed: || in_path("cc"),
    },
    Prerequisite {
        purpose: Purpose::Gateway,
        name: "cmake and make",
        reason: "compile zlib-ng, which the gateway uses to compress responses",
        source: Source::Packages(&["cmake", "make"]),
        is_installed: || in_path("cmake") && in_path("make"),
    },
    Prerequisite {
        purpose: Purpose::Nodes,
        name: "dockerd",
        reason: "each node runs a dockerd of its own",
        source: Source::Packages(&["docker.io"]),
        is_installed: || in_path("dockerd") && in_path("containerd"),
    },
    Prerequisite {
        purpose: Purpose::Nodes,
        name: "the docker CLI",
        reason: "drives the nodes",
        source: Source::Packages(&["docker-cli|docker.io"]),
        is_installed: has_docker_cli,
    },
    Prerequisite {
        purpose: Purpose::Nodes,
        name: "a static C library",
        reason: "is a part of the program in the test images",
        source: Source::Packages(&["libc6-dev"]),
        is_installed: has_static_libc,
    },
    Prerequisite {
        purpose: Purpose::Nodes,
        name: "ps and sysctl",
        reason: "dockerd and the tests run them",
        source: Source::Packages(&["procps"]),
        is_installed: || in_path("ps") && in_path("sysctl"),
    },
    Prerequisite {
        purpose: Purpose::Nodes,
        name: "a static busybox",
        reason: "the test images are built from it, so no registry is needed",
        source: Source::Unpacked(&["busybox-static"]),
        is_installed: has_static_busybox,
    },
    Prerequisite {
        purpose: Purpose::Nodes,
        name: "ip and tc",
        reason: "links between the nodes",
        source: Source::Packages(&["iproute2"]),
        is_installed: || in_path("ip") && in_path("tc"),
    },
    Prerequisite {
        purpose: Purpose::Nodes,
        name: "iptables",
        reason: "dockerd's rules",
        source: Source::Packages(&["iptables"]),
        is_installed: || in_path("iptables"),
    },
    Prerequisite {
        purpose: Purpose::Nodes,
        name: "nft",
        reason: "the agent's masquerade rules, and tests that read them",
        source: Source::Packages(&["nftables"]),
        is_installed: || in_path("nft"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "bpftool",
        reason: "tests use it to inspect programs and maps",
        source: Source::Packages(&["bpftool"]),
        is_installed: || in_path("bpftool"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "Python with venv",
        reason: "tests run the Docker SDK for Python and Ansible",
        source: Source::Packages(&["python3", "python3-venv"]),
        is_installed: || has_venv("/usr/bin/python3") || has_venv("python3"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "Chromium and the font Inter",
        reason: "tests open the dashboard; their screenshot is in the README",
        source: Source::Packages(&["chromium", "fonts-inter"]),
        is_installed: || in_path("chromium") && Path::new("/usr/share/fonts/opentype/inter").is_dir(),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "PHP, Django, gunicorn and a WebSocket server",
        reason: "tests use them in a browser, through the gateway",
        source: Source::Packages(&[
            "php-cli",
            "python3-django",
            "python3-gunicorn",
            "python3-websockets",
        ]),
        is_installed: || {
            in_path("php")
                && ["python3-django", "python3-gunicorn", "python3-websockets"]
                    .into_iter()
                    .all(has_package)
        },
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "Prometheus",
        reason: "tests run its discovery of Swarm services, and have it read Skep's metrics",
        source: Source::Packages(&["prometheus"]),
        is_installed: || in_path("prometheus"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "dig and dnsmasq",
        reason: "tests resolve the swarm's names from outside",
        source: Source::Packages(&["bind9-dnsutils", "dnsmasq-base"]),
        is_installed: || in_path("dig") && in_path("dnsmasq"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "unbound and ldns",
        reason: "tests compare forwarded DNS responses with those of a validating resolver",
        source: Source::Packages(&["unbound", "ldnsutils"]),
        is_installed: || in_path("unbound") && in_path("ldns-signzone"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "rsync, tools for ACLs and extended attributes, and mkfs for ext4, XFS and btrfs",
        reason: "tests copy folders on these file systems, and rsync compares the result",
        source: Source::Packages(&["rsync", "acl", "attr", "e2fsprogs", "xfsprogs", "btrfs-progs"]),
        is_installed: || {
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
    Prerequisite {
        purpose: Purpose::Tests,
        name: "PostgreSQL, SQLite and Redis",
        reason: "tests move their data between nodes",
        source: Source::Packages(&["postgresql", "sqlite3", "redis-tools"]),
        is_installed: || has_package("postgresql") && in_path("sqlite3") && in_path("redis-check-aof"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "libfaketime",
        reason: "tests change the clock of one node with it",
        source: Source::Packages(&["libfaketime"]),
        is_installed: || has_package("libfaketime"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "musl",
        reason: "a test looks up names with its resolver",
        source: Source::Packages(&["musl-tools"]),
        is_installed: || in_path("musl-gcc"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "restic",
        reason: "tests that backups of volumes can be read without Skep",
        source: Source::Packages(&["restic"]),
        is_installed: || in_path("restic"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "SeaweedFS",
        reason: "the S3 server that backups are tested against",
        source: Source::Custom("micromamba, a few seconds", install_seaweedfs),
        // A missing micromamba must not block all other tests. The S3 test then fails and says what to do.
        is_installed: || seaweedfs() || !in_path("micromamba"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "Traefik",
        reason: "a test runs it with its Swarm provider",
        source: Source::Custom("micromamba, a few seconds", install_traefik),
        is_installed: || tools::traefik().exists() || !in_path("micromamba"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "Serf",
        reason: "a test replays the start of Portainer's agents with it",
        source: Source::Packages(&["serf"]),
        is_installed: || in_path("serf"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "Docker Compose",
        reason: "skep stack deploy reads and builds projects with it",
        source: Source::Custom("micromamba, a few seconds", install_compose),
        is_installed: || has_compose() || !in_path("micromamba"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "the docker CLI 29",
        reason: "parses responses more strictly than older versions",
        source: Source::Custom("micromamba, a few seconds", install_docker_cli),
        is_installed: || engine::Engine::Docker29.cli().exists() || !in_path("micromamba"),
    },
    Prerequisite {
        purpose: Purpose::Benches,
        name: "bpftool",
        reason: "reads the run times of the eBPF programs",
        source: Source::Packages(&["bpftool"]),
        is_installed: || in_path("bpftool"),
    },
    Prerequisite {
        purpose: Purpose::Benches,
        name: "rsync and mkfs for ext4 and XFS",
        reason: "a move of data is measured on both file systems, beside rsync",
        source: Source::Packages(&["rsync", "e2fsprogs", "xfsprogs"]),
        is_installed: || ["rsync", "mkfs.ext4", "mkfs.xfs"].into_iter().all(in_path),
    },
    Prerequisite {
        purpose: Purpose::Benches,
        name: "restic and curl",
        reason: "backups are measured beside restic, and requests with curl",
        source: Source::Packages(&["restic", "curl"]),
        is_installed: || ["restic", "curl"].into_iter().all(in_path),
    },
    Prerequisite {
        purpose: Purpose::Benches,
        name: "Docker Compose, as a peer",
        reason: "skep stack deploy is measured beside it",
        source: Source::Custom("micromamba, a few seconds", install_compose),
        is_installed: || has_compose() || !in_path("micromamba"),
    },
    Prerequisite {
        purpose: Purpose::Certificates,
        name: "pebble, openssl and curl",
        reason: "the ACME server that tests and a demo order certificates from, and a client",
        source: Source::Packages(&["pebble", "openssl", "curl"]),
        is_installed: || {
            ["pebble", "pebble-challtestsrv", "openssl", "curl"]
                .into_iter()
                .all(in_path)
        },
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "BIND",
        reason: "the name server for tests of the DNS challenge",
        source: Source::Packages(&["bind9"]),
        is_installed: || in_path("named"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "Node.js, the Docker SDK for Python, Ansible, dockerode and playwright",
        reason: "tests drive nodes and a browser with them",
        source: Source::Custom("about a minute", || {
            install_node().and_then(|()| tools::install())
        }),
        is_installed: || has_node() && tools::are_installed(),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "HAProxy",
        reason: "sends the PROXY protocol to the gateway",
        source: Source::Packages(&["haproxy"]),
        is_installed: || in_path("haproxy"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "fail2ban",
        reason: "runs the action in packaging/fail2ban",
        source: Source::Packages(&["fail2ban"]),
        is_installed: || in_path("fail2ban-server"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "ufw and firewalld",
        reason: "filter the packets of test nodes; they stay off on this machine",
        source: Source::Packages(&["ufw", "firewalld"]),
        is_installed: || in_path("ufw") && in_path("firewalld"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "BIRD",
        reason: "exports the agent's anycast routes by BGP",
        source: Source::Packages(&["bird2"]),
        is_installed: || in_path("bird"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "jq and the AWS CLI",
        reason: "the hooks for floating IPs use them",
        source: Source::Packages(&["jq", "awscli"]),
        is_installed: || in_path("jq") && in_path("aws"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "radvd",
        reason: "sends router advertisements to IPv6-only nodes",
        source: Source::Packages(&["radvd"]),
        is_installed: || in_path("radvd"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "the newest nft of Debian",
        reason: "tests that it accepts the agent's rules, too",
        source: Source::Custom("mmdebstrap, a few seconds", newest_nft::install),
        is_installed: newest_nft::is_installed,
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "the Distribution registry",
        reason: "tests pulls with a login that expires",
        source: Source::Unpacked(&["docker-registry"]),
        is_installed: || in_path("docker-registry"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "systemd-resolved",
        reason: "tests that tasks reach it on their host",
        source: Source::Custom("mmdebstrap, a few seconds", systemd_resolved::install),
        is_installed: systemd_resolved::is_installed,
    },
    Prerequisite {
        purpose: Purpose::NewestEngine,
        name: "the newest Docker Engine of Debian",
        reason: "most cluster tests run on it",
        source: Source::Custom("mmdebstrap, about 10 seconds", engine::install_newest),
        is_installed: engine::is_newest_installed,
    },
    Prerequisite {
        purpose: Purpose::Lint,
        name: "cargo-deny",
        reason: "checks licences and bans",
        source: Source::Custom("micromamba, or else cargo install", || CARGO_DENY.install()),
        is_installed: || CARGO_DENY.is_installed(),
    },
    Prerequisite {
        purpose: Purpose::Lint,
        name: "mdBook",
        reason: "builds the manual",
        source: Source::Custom("micromamba, or else cargo install", || MDBOOK.install()),
        is_installed: || MDBOOK.is_installed(),
    },
    Prerequisite {
        purpose: Purpose::Lint,
        name: "Node.js, ESLint and TypeScript",
        reason: "check JavaScript",
        source: Source::Custom("npm, a few seconds", || {
            install_node().and_then(|()| javascript::install())
        }),
        is_installed: || has_node() && javascript::is_installed(),
    },
    Prerequisite {
        purpose: Purpose::Machines,
        name: "systemd-nspawn",
        reason: "boots the machines",
        source: Source::Packages(&["systemd-container"]),
        is_installed: || in_path("systemd-nspawn"),
    },
    Prerequisite {
        purpose: Purpose::Rootfs,
        name: "mmdebstrap",
        reason: "unpacks Debian's packages for test machines, and those of other releases",
        source: Source::Packages(&["mmdebstrap"]),
        is_installed: || in_path("mmdebstrap"),
    },
    Prerequisite {
        purpose: Purpose::Package,
        name: "dpkg-shlibdeps",
        reason: "finds the libraries that the package depends on",
        source: Source::Packages(&["dpkg-dev"]),
        is_installed: || in_path("dpkg-shlibdeps"),
    },
    Prerequisite {
        purpose: Purpose::Package,
        name: "cargo-deb",
        reason: "makes Debian packages",
        source: Source::Crate("cargo-deb", CARGO_DEB_VERSION, &[]),
        is_installed: has_cargo_deb,
    },
    Prerequisite {
        purpose: Purpose::AptRepository,
        name: "apt-ftparchive and GnuPG",
        reason: "list and sign the packages of an apt repository",
        source: Source::Packages(&["apt-utils", "gpg", "gpg-agent"]),
        is_installed: || in_path("apt-ftparchive") && in_path("gpg") && in_path("gpg-agent"),
    },
    Prerequisite {
        purpose: Purpose::Rpm,
        name: "rpmbuild, rpmsign and createrepo_c",
        reason: "make the rpm package, sign it, and list it in a repository",
        source: Source::Packages(&["rpm", "createrepo-c"]),
        is_installed: || in_path("rpmbuild") && in_path("rpmsign") && in_path("createrepo_c"),
    },
    Prerequisite {
        purpose: Purpose::Benches,
        name: "keepalived",
        reason: "the baseline for floating IP failover",
        source: Source::Packages(&["keepalived"]),
        is_installed: || in_path("keepalived"),
    },
    Prerequisite {
        purpose: Purpose::Tests,
        name: "ethtool",
        reason: "turns off the offloads of a node's network card",
        source: Source::Packages(&["ethtool"]),
        is_installed: || in_path("ethtool"),
    },
    Prerequisite {
        purpose: Purpose::Benches,
        name: "ethtool",
        reason: "turns off segmentation offload, for streams between nodes",
        source: Source::Packages(&["ethtool"]),
        is_installed: || in_path("ethtool"),
    },
    Prerequisite {
        purpose: Purpose::Benches,
        name: "stress-ng",
        reason: "keeps the CPUs busy, to measure nodes under load",
        source: Source::Packages(&["stress-ng"]),
        is_installed: || in_path("stress-ng"),
    },
    Prerequisite {
        purpose: Purpose::Benches,
        name: "wireguard-go",
        reason: "the baseline for encrypted networks",
        source: Source::Packages(&["wireguard-go", "wireguard-tools"]),
        is_installed: || in_path("wireguard-go") && in_path("wg"),
    },
    Prerequisite {
        purpose: Purpose::Benches,
        name: "HAProxy, nginx and Caddy",
        reason: "the baselines for the gateway",
        source: Source::Packages(&["haproxy", "nginx", "caddy"]),
        is_installed: || in_path("haproxy") && in_path("nginx") && in_path("caddy"),
    },
    Prerequisite {
        purpose: Purpose::Benches,
        name: "wrk and h2load",
        reason: "HTTP load generators",
        source: Source::Packages(&["wrk", "nghttp2-client"]),
        is_installed: || in_path("wrk") && in_path("h2load"),
    },
    Prerequisite {
        purpose: Purpose::Benches,
        name: "openssl",
        reason: "makes the certificate for the gateway and the other proxies",
        source: Source::Packages(&["openssl"]),
        is_installed: || in_path("openssl"),
    },
    Prerequisite {
        purpose: Purpose::VirtualMachine,
        name: "qemu",
        reason: "runs the other kernel",
        // qemu looks for its modules and firmware beside itself.
        source: Source::Unpacked(&[
            "qemu-system-x86",
            "qemu-system-common",
            "qemu-system-data",
            "seabios",
            "ipxe-qemu",
        ]),
        is_installed: || in_path("qemu-system-x86_64"),
    },
    Prerequisite {
        purpose: Purpose::VirtualMachine,
        name: "virtiofsd",
        reason: "gives the guest this machine's files",
        source: Source::Unpacked(&["virtiofsd|qemu-system-common"]),
        is_installed: || virtiofsd().is_ok(),
    },
    Prerequisite {
        purpose: Purpose::VirtualMachine,
        name: "modprobe",
        reason: "finds the kernel's modules",
        source: Source::Packages(&["kmod"]),
        is_installed: || in_path("modprobe"),
    },
    Prerequisite {
        purpose: Purpose::Vagrant,
        name: "Vagrant and libvirt",
        reason: "run the testbed",
        // The package libvirt-daemon-system would start a libvirtd on this machine.
        source: Source::Packages(VAGRANT_PACKAGES),
        is_installed: || VAGRANT_PACKAGES.iter().copied().all(has_package),
    },
    Prerequisite {
        purpose: Purpose::Vagrant,
        name: "dnsmasq, ip, iptables and slirp4netns",
        reason: "make the networks of the machines",
        source: Source::Packages(&["dnsmasq-base", "iproute2", "iptables", "slirp4netns"]),
        is_installed: || {
            ["dnsmasq", "ip", "iptables", "slirp4netns"]
                .into_iter()
                .all(in_path)
        },
    },
    Prerequisite {
        purpose: Purpose::Vagrant,
        name: "mkfs.ext4 and qemu-img",
        reason: "make the box",
        source: Source::Packages(&["e2fsprogs", "qemu-utils"]),
        is_installed: || in_path("mkfs.ext4") && in_path("qemu-img"),
    },
    Prerequisite {
        purpose: Purpose::Vagrant,
        name: "a static busybox",
        reason: "is in the initramfs and in the test images",
        source: Source::Unpacked(&["busybox-static"]),
        is_installed: has_static_busybox,
    },
    Prerequisite {
        purpose: Purpose::Arm64,
        name: "a C compiler for arm64",
        reason: "compiles ring and zlib-ng, and links the program",
        source: Source::Packages(&["gcc-aarch64-linux-gnu", "libc6-dev-arm64-cross"]),
        is_installed: || {
            in_path("aarch64-linux-gnu-gcc") && Architecture::Arm64.cross_root().join("lib/libc.so").exists()
        },
    },
    Prerequisite {
        purpose: Purpose::Arm64,
        name: "Rust's standard library for arm64",
        reason: "is a part of the program",
        source: Source::Custom("rustup target add, a few seconds", install_arm64_library),
        is_installed: has_arm64_library,
    },
    Prerequisite {
        purpose: Purpose::Arm64,
        name: "qemu-aarch64",
        reason: "runs the program, which writes its own man pages and lists its licences",
        source: Source::Packages(&["qemu-user"]),
        is_installed: || in_path("qemu-aarch64"),
    },
    Prerequisite {
        purpose: Purpose::Arm64Machine,
        name: "qemu for arm64",
        reason: "runs the kernel for arm64",
        source: Source::Unpacked(&["qemu-system-arm", "qemu-system-common", "qemu-system-data"]),
        is_installed: || in_path("qemu-system-aarch64"),
    },
];

const VAGRANT_PACKAGES: &[&str] = &["vagrant", "vagrant-libvirt", "libvirt-daemon", "libvirt-clients"];
