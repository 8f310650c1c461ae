//! `cargo xtask setup`: installs missing packages and tools. This file lists the requirements of builds, tests, demos and benchmarks.
//!
//! The command looks for each program or file itself, not for its package. So a tool may also be installed in any other way.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use skep_tests::{command, newest_nft, tools};

use crate::architecture::Architecture;
use crate::{ahead, step};

const BPF_LINKER: &str = "0.12.0";
const CARGO_DEB: &str = "3.8.0";
const CARGO_DENY: &str = "0.20.2";
const LLVM: &str = "/usr/lib/llvm-22";
const POLICY: &str = "/usr/sbin/policy-rc.d";
/// Packages that would start a daemon at each boot: the program by which one sees that it is there already, and its units.
const DAEMONS: [(&str, &str, &[&str]); 4] = [
    (
        "docker.io",
        "dockerd",
        &["docker.service", "docker.socket", "containerd.service"],
    ),
    ("haproxy", "haproxy", &["haproxy.service"]),
    ("nginx", "nginx", &["nginx.service"]),
    ("caddy", "caddy", &["caddy.service"]),
];

/// What a command does, and so needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Compile the agent.
    Agent,
    /// Compile the eBPF programs that it carries.
    Programs,
    /// Run nodes on this machine: the demo, tests and benches.
    Nodes,
    /// Order certificates from a local ACME server.
    Certificates,
    Tests,
    Lint,
    Benches,
    /// Make the Debian package.
    Package,
    /// Make and sign an apt repository. A release and a unit test do that.
    AptRepository,
    /// Make the rpm package and its repository.
    Rpm,
    /// Run the tests in a virtual machine.
    VirtualMachine,
    /// Compile for arm64 on an amd64 machine, and run the result.
    Arm64,
    /// Run an arm64 virtual machine.
    Arm64Machine,
    /// Boot Debian machines with systemd, and install the package there.
    Machines,
    /// Unpack Debian's packages into a folder.
    Trees,
}

impl Purpose {
    /// Every command builds.
    const ALWAYS: [Purpose; 2] = [Purpose::Agent, Purpose::Programs];
    /// What somebody who works on Skep does every day.
    pub const WORK: &[Purpose] = &[
        Purpose::Nodes,
        Purpose::Certificates,
        Purpose::Tests,
        Purpose::AptRepository,
        Purpose::Lint,
        Purpose::Package,
        Purpose::Machines,
        Purpose::Trees,
    ];
    pub const DEMO: &[Purpose] = &[Purpose::Nodes];
    pub const DEMO_GATEWAY: &[Purpose] = &[Purpose::Nodes, Purpose::Certificates];
    pub const TEST: &[Purpose] = &[
        Purpose::Nodes,
        Purpose::Certificates,
        Purpose::Tests,
        Purpose::AptRepository,
        Purpose::Trees,
    ];
    pub const TEST_MACHINES: &[Purpose] = &[
        Purpose::Nodes,
        Purpose::Package,
        Purpose::Machines,
        Purpose::Trees,
    ];
    pub const LINT: &[Purpose] = &[Purpose::Lint];
    pub const PACKAGE: &[Purpose] = &[Purpose::Package];
    pub const RELEASE: &[Purpose] = &[Purpose::Package, Purpose::AptRepository, Purpose::Rpm];
    pub const BENCH: &[Purpose] = &[Purpose::Nodes, Purpose::Benches];
}

/// Something that must be on the machine.
struct Need {
    purpose: Purpose,
    what: &'static str,
    why: &'static str,
    source: Source,
    is_there: fn() -> bool,
}

enum Source {
    Packages(&'static [&'static str]),
    /// A program of crates.io that needs none of the packages: its name and version.
    Crate(&'static str, &'static str),
    /// Made with some of the packages: how it is installed and how long that takes.
    Other(&'static str, fn() -> Result<()>),
}

impl Need {
    fn packages(&self) -> &'static [&'static str] {
        match self.source {
            Source::Packages(packages) => packages,
            Source::Crate(..) | Source::Other(..) => &[],
        }
    }
}

const NEEDS: &[Need] = &[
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
        purpose: Purpose::Agent,
        what: "protoc",
        why: "compiles the protobuf files of control",
        source: Source::Packages(&["protobuf-compiler"]),
        is_there: || in_path("protoc"),
    },
    Need {
        purpose: Purpose::Agent,
        what: "cmake and a C compiler",
        why: "compile zlib-ng, by which the gateway compresses answers",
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
        why: "the images are made of it, since no registry is asked",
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
        why: "tests look at programs and maps with it",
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
        what: "Chromium, and Inter to write with",
        why: "tests look at the live page; their picture of it is in the README",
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
        why: "tests ask for names of the swarm from outside",
        source: Source::Packages(&["bind9-dnsutils", "dnsmasq-base"]),
        is_there: || in_path("dig") && in_path("dnsmasq"),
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
        what: "the newest nft of Debian",
        why: "tests that it takes the agent's rules, too",
        source: Source::Other("mmdebstrap, a few seconds", newest_nft::install),
        is_there: newest_nft::is_installed,
    },
    Need {
        purpose: Purpose::Lint,
        what: "cargo-deny",
        why: "checks licences and bans",
        source: Source::Crate("cargo-deny", CARGO_DENY),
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
        source: Source::Crate("cargo-deb", CARGO_DEB),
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
        why: "the peer that moves an address, measured beside Skep",
        source: Source::Packages(&["keepalived"]),
        is_there: || in_path("keepalived"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "ethtool",
        why: "has network cards send single packets, for streams between nodes",
        source: Source::Packages(&["ethtool"]),
        is_there: || in_path("ethtool"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "stress-ng",
        why: "keeps the CPUs busy, to see what nodes do then",
        source: Source::Packages(&["stress-ng"]),
        is_there: || in_path("stress-ng"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "wireguard-go",
        why: "the peer of encrypted networks, measured beside them",
        source: Source::Packages(&["wireguard-go", "wireguard-tools"]),
        is_there: || in_path("wireguard-go") && in_path("wg"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "HAProxy, nginx and Caddy",
        why: "the peers of the gateway, measured beside it",
        source: Source::Packages(&["haproxy", "nginx", "caddy"]),
        is_there: || in_path("haproxy") && in_path("nginx") && in_path("caddy"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "wrk and h2load",
        why: "HTTP clients that cost little",
        source: Source::Packages(&["wrk", "nghttp2-client"]),
        is_there: || in_path("wrk") && in_path("h2load"),
    },
    Need {
        purpose: Purpose::Benches,
        what: "openssl",
        why: "makes the certificate of the gateway and its peers",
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

/// Where Debian has virtiofsd: 13 and later, and 12.
pub const VIRTIOFSD: [&str; 2] = ["/usr/libexec/virtiofsd", "/usr/lib/qemu/virtiofsd"];

/// Looks for everything that these purposes need and installs what is missing; with `dry_run` only says so.
pub fn run(purposes: &[Purpose], dry_run: bool) -> Result<()> {
    step::timed("setup", || {
        let wanted =
            |need: &&Need| Purpose::ALWAYS.contains(&need.purpose) || purposes.contains(&need.purpose);
        let needs = NEEDS.iter().filter(wanted);
        let needs: Vec<&Need> = needs.collect();
        let missing = missing(&needs);
        if missing.is_empty() {
            println!("    nothing is missing");
            return Ok(());
        }
        missing.iter().for_each(|need| say(need));
        if dry_run {
            println!("    nothing was changed (--dry-run)");
            return Ok(());
        }
        install(&missing, purposes.contains(&Purpose::Nodes))?;
        let left: Vec<&str> = self::missing(&needs).iter().map(|need| need.what).collect();
        if !left.is_empty() {
            bail!("still missing after the installation: {}", left.join(", "));
        }
        Ok(())
    })
}

/// Installs what this machine needs to compile and package for `architecture`.
pub fn compiler_for(architecture: Architecture) -> Result<()> {
    match architecture {
        _ if architecture.is_native() => Ok(()),
        Architecture::Arm64 => run(&[Purpose::Arm64], false),
        Architecture::Amd64 => bail!("only an amd64 machine can build for amd64"),
    }
}

fn missing<'a>(needs: &[&'a Need]) -> Vec<&'a Need> {
    needs.iter().copied().filter(|need| !(need.is_there)()).collect()
}

fn say(need: &Need) {
    let how = match need.source {
        Source::Packages(packages) => format!("apt-get install {}", packages.join(" ")),
        Source::Crate(..) => "cargo install, a minute or two".to_string(),
        Source::Other(how, _) => how.to_string(),
    };
    println!("    missing: {} ({}): {how}", need.what, need.why);
}

/// Side by side, because packages and clients are mostly waited for: apt unpacks on one core, and the network is slow. If nodes are to
/// run, a debug build of the agent follows; it begins here.
fn install(missing: &[&Need], runs_nodes: bool) -> Result<()> {
    if missing.iter().any(|need| !need.packages().is_empty()) {
        refresh_package_lists()?;
    }
    let (first, missing): (Vec<&Need>, Vec<&Need>) =
        missing.iter().partition(|need| need.purpose == Purpose::Agent);
    install_packages(&first)?;
    if runs_nodes {
        ahead::begin();
    }
    let crates: Vec<Work> = missing
        .iter()
        .filter_map(|need| match need.source {
            Source::Crate(name, version) => Some(work(need, move || install_crate(name, version))),
            Source::Packages(_) | Source::Other(..) => None,
        })
        .collect();
    let made_with_packages = missing.iter().filter_map(|need| match need.source {
        Source::Other(_, install) => Some(work(need, install)),
        Source::Packages(_) | Source::Crate(..) => None,
    });
    let packages = || {
        install_all_packages(&missing)?;
        step::side_by_side(made_with_packages.collect())
    };
    step::side_by_side(vec![
        Box::new(packages),
        Box::new(|| crates.into_iter().try_for_each(|install| install())),
    ])
}

type Work<'a> = Box<dyn FnOnce() -> Result<()> + Send + 'a>;

fn work<'a>(need: &Need, install: impl FnOnce() -> Result<()> + Send + 'a) -> Work<'a> {
    let what = format!("install {}", need.what);
    Box::new(move || step::timed(&what, install))
}

fn install_all_packages(missing: &[&Need]) -> Result<()> {
    let (machine, others): (Vec<&Need>, Vec<&Need>) = missing
        .iter()
        .partition(|need| need.purpose == Purpose::VirtualMachine);
    install_packages(&others)?;
    // One by one: what the first brings may be what the second looks for.
    for need in machine.into_iter().filter(|need| !(need.is_there)()) {
        install_packages(&[need])?;
    }
    Ok(())
}

fn refresh_package_lists() -> Result<()> {
    need_root("installing packages")?;
    if !in_path("apt-get") {
        bail!("this machine has no apt-get: install what is missing by hand (see above)");
    }
    step::quiet("refresh the package lists", apt().arg("update"))
}

fn install_packages(missing: &[&Need]) -> Result<()> {
    let packages: Vec<&str> = missing
        .iter()
        .flat_map(|need| need.packages().iter().copied())
        .collect();
    if packages.is_empty() {
        return Ok(());
    }
    let _no_start = NoStart::begin()?;
    let new = DAEMONS
        .iter()
        .filter(|(package, program, _)| packages.contains(package) && !in_path(program));
    let units: Vec<&str> = new.flat_map(|(_, _, units)| units.iter().copied()).collect();
    step::quiet(
        "install packages",
        apt()
            .args(["install", "--yes", "--no-install-recommends"])
            .args(&packages),
    )?;
    if !units.is_empty() && Path::new("/run/systemd/system").exists() {
        // Tests start their own; a daemon at the next boot is not what was asked for.
        step::quiet(
            "leave the machine's daemons off",
            Command::new("systemctl").args(["disable", "--now"]).args(units),
        )?;
    }
    Ok(())
}

fn apt() -> Command {
    let mut command = Command::new("apt-get");
    command
        .args(["--quiet", "-o", "DPkg::Lock::Timeout=300"])
        .env("DEBIAN_FRONTEND", "noninteractive");
    command
}

/// While it lives, packages that are installed start no daemon (invoke-rc.d(8)).
struct NoStart {
    made: bool,
}

impl NoStart {
    fn begin() -> Result<Self> {
        use std::os::unix::fs::PermissionsExt;
        if Path::new(POLICY).exists() {
            return Ok(Self { made: false });
        }
        fs::write(POLICY, "#!/bin/sh\nexit 101\n").with_context(|| format!("write {POLICY}"))?;
        fs::set_permissions(POLICY, fs::Permissions::from_mode(0o755))?;
        Ok(Self { made: true })
    }
}

impl Drop for NoStart {
    fn drop(&mut self) {
        if self.made
            && let Err(error) = fs::remove_file(POLICY)
        {
            eprintln!("remove {POLICY} by hand: {error}");
        }
    }
}

/// Not optimised: nearly all of its work is done by LLVM, and this takes a third of the time.
fn install_linker() -> Result<()> {
    let arguments = ["install", "bpf-linker", "--version", BPF_LINKER, "--force"];
    let mut command = step::cargo(&arguments);
    command.args(["--no-default-features", "--features", "llvm-22"]);
    // Without these its build script takes the first llvm-config in PATH.
    command.env("LLVM_PREFIX", LLVM).env("LLVM_SYS_221_PREFIX", LLVM);
    command
        .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0")
        .env("CARGO_PROFILE_RELEASE_LTO", "off");
    step::quiet("build bpf-linker", &mut command)
}

/// A debug build, without what a debugger needs: such a tool runs for seconds, and optimising it would take minutes.
fn install_crate(name: &str, version: &str) -> Result<()> {
    let arguments = [
        "install",
        name,
        "--version",
        version,
        "--locked",
        "--debug",
        "--force",
    ];
    let mut command = step::cargo(&arguments);
    command
        .env("CARGO_PROFILE_DEV_DEBUG", "0")
        .env("CARGO_INCREMENTAL", "0");
    step::quiet(&format!("build {name}"), &mut command)
}

fn install_arm64_library() -> Result<()> {
    let mut rustup = Command::new("rustup");
    rustup.args(["target", "add", &Architecture::Arm64.rust()]);
    step::quiet("download the standard library", &mut rustup)
}

fn arm64_library() -> bool {
    let mut rustc = Command::new("rustc");
    rustc.args([
        "--print",
        "target-libdir",
        "--target",
        &Architecture::Arm64.rust(),
    ]);
    output(&mut rustc).is_some_and(|folder| Path::new(&folder).is_dir())
}

fn bpf_compiler() -> bool {
    let debian =
        Path::new("/usr/lib/rustlib/bpfel-unknown-none/lib").is_dir() && Path::new("/usr/bin/rustc").exists();
    let sources = || {
        let sysroot = output(Command::new("rustc").args(["--print", "sysroot"]))?;
        Some(
            Path::new(&sysroot)
                .join("lib/rustlib/src/rust/library/core")
                .is_dir(),
        )
    };
    debian || sources() == Some(true)
}

fn bpf_linker() -> bool {
    output(Command::new("bpf-linker").arg("--version")).is_some_and(|version| version.contains(BPF_LINKER))
}

fn cargo_deb() -> bool {
    output(Command::new("cargo-deb").arg("--version")).is_some_and(|version| version.contains(CARGO_DEB))
}

fn cargo_deny() -> bool {
    output(Command::new("cargo-deny").arg("--version")).is_some_and(|version| version.contains(CARGO_DENY))
}

fn static_busybox() -> bool {
    // Of a dynamic program `ldd` prints libraries; of a static one it says so and fails.
    Path::new("/bin/busybox").exists() && output(Command::new("ldd").arg("/bin/busybox")).is_none()
}

fn has_venv(python: &str) -> bool {
    output(Command::new(python).args(["-c", "import venv, ensurepip"])).is_some()
}

fn installed(package: &str) -> bool {
    let status =
        output(Command::new("dpkg-query").args(["--show", "--showformat", "${db:Status-Status}", package]));
    status.as_deref() == Some("installed")
}

/// Looks where root's daemons lie as well, whatever PATH says.
fn in_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let extra = ["/usr/sbin", "/sbin", "/usr/bin", "/bin"].map(PathBuf::from);
    std::env::split_paths(&path)
        .chain(extra)
        .any(|directory| directory.join(program).is_file())
}

/// Standard output of a command that succeeded.
fn output(command: &mut Command) -> Option<String> {
    command::run(command, Duration::from_secs(30)).ok()?.ok().ok()
}

/// Fails unless this process runs as root. Only root can make namespaces and mounts, and install packages.
pub fn need_root(what: &str) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!(
            "{what} needs root: it makes namespaces and starts dockerd in them. Run it with sudo or as root."
        );
    }
    Ok(())
}
