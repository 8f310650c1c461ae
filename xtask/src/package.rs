//! `cargo xtask package`: builds the Debian package, and an archive with `install.sh` for other
//! distributions. Both contain the same files. This command generates the man pages, completions and licence
//! texts (`package/licences.rs`). `agent/Cargo.toml` lists all files and dependencies
//! (`package.metadata.deb`). `packaging/` has the steps for installation and removal.

pub mod extract;
mod licences;
mod version;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::{command, target_dir, workspace};

use self::version::Build;
use crate::architecture::{Architecture, Program};
use crate::files::resolve;
use crate::setup::{self, Purpose};
use crate::{build_agent, build_ebpf, step};

/// The maintainer's name and email address.
pub const MAINTAINER: &str = env!("CARGO_PKG_AUTHORS");
/// Compressing the program takes about a minute.
const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Packages a stripped debug build with light compression, for tests
    #[arg(long)]
    pub debug: bool,
    /// The architecture of the package
    #[arg(long, value_enum, default_value_t = Architecture::NATIVE)]
    pub arch: Architecture,
    /// Compiles nothing, and packages this program as the two versions that the machine tests install
    #[arg(long, value_name = "PROGRAM", conflicts_with_all = ["debug", "arch"])]
    pub upgrade_test: Option<PathBuf>,
}

/// The checkout that a package is made from.
pub struct Source<'a> {
    pub root: &'a Path,
    /// The version in the checkout's `Cargo.toml`.
    pub version: &'a str,
    /// Overrides the version of the package.
    pub version_override: Option<&'a str>,
    /// The output directory for the package and the archive.
    pub output: PathBuf,
    /// The modification time of all packaged files, in seconds since 1970. `None` leaves the choice to the
    /// tools.
    pub time: Option<i64>,
}

impl Source<'_> {
    fn workspace() -> Self {
        Source {
            root: workspace(),
            version: env!("CARGO_PKG_VERSION"),
            version_override: None,
            output: target_dir().join("package"),
            time: None,
        }
    }

    fn read(&self, path: &str) -> Result<String> {
        fs::read_to_string(self.root.join(path)).with_context(|| format!("read {path}"))
    }
}

/// Prints the paths of the package and the archive.
///
/// # Errors
/// When a tool cannot be installed, or the build fails.
pub fn run(options: &Options) -> Result<()> {
    if let Some(program) = &options.upgrade_test {
        setup::run(Purpose::PACKAGE, false)?;
        build_upgrade_packages(program)?;
        println!("{}\n{}", current_package().display(), next_package().display());
        return Ok(());
    }
    let package = build(options.arch, options.debug)?;
    let archive = step::timed("make the archive", || {
        build_archive(&Source::workspace(), &package)
    })?;
    println!("{}\n{}", package.display(), archive.display());
    if MAINTAINER.ends_with(".invalid>") {
        println!(
            "before you publish them, put your address into Cargo.toml (authors): {MAINTAINER} receives no mail"
        );
    }
    Ok(())
}

/// Compiles the programs if they have changed, and returns the path of their Debian package.
///
/// # Errors
/// When a tool cannot be installed, or the build fails.
pub fn build(architecture: Architecture, is_debug: bool) -> Result<PathBuf> {
    setup::run(Purpose::PACKAGE, false)?;
    setup::install_cross_compiler(architecture)?;
    build_ebpf::run()?;
    let build = Build::of(workspace(), env!("CARGO_PKG_VERSION"))?;
    let path = build_agent::for_architecture(architecture, !is_debug, Some(&build.version.to_string()))?;
    let program = Program::from_path(&path)?;
    let package_version = build.package_version();
    let source = Source {
        version_override: Some(&package_version),
        // The agent tells two builds of `skep-gateway` apart by their size and time.
        time: build.time,
        ..Source::workspace()
    };
    step::timed("make the Debian package", || {
        build_deb(&source, &program, is_debug)
    })
}

/// Packages an already built program as [`current_package`] and as [`next_package`], for upgrade tests.
///
/// # Errors
/// When a package cannot be built.
pub fn build_upgrade_packages(program: &Path) -> Result<()> {
    // Between two releases, `Cargo.toml` has the version of the previous one. apt must see the tested package
    // as newer.
    let label = format!("{}+tested", env!("CARGO_PKG_VERSION"));
    let source = Source {
        version_override: Some(&label),
        ..Source::workspace()
    };
    let built = build_deb(&source, &Program::from_path(program)?, true)?;
    fs::rename(&built, current_package()).with_context(|| format!("move {}", built.display()))?;
    let mut repack = Command::new("sh");
    repack
        .args(["-euc", NEXT_VERSION_SCRIPT, "next"])
        .arg(current_package())
        .arg(next_package());
    command::run(&mut repack, TIMEOUT)?.ok()?;
    Ok(())
}

/// The path of the current version's package, for tests.
pub fn current_package() -> PathBuf {
    target_dir().join("package/now.deb")
}

/// The path of a simulated next version's package: the same program with the test-only feature level.
pub fn next_package() -> PathBuf {
    target_dir().join("package/next.deb")
}

/// A script that repacks a package as the next version. Its arguments are the package and the output path.
const NEXT_VERSION_SCRIPT: &str = r#"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
dpkg-deb --raw-extract "$1" "$work"
level=$(sed -n 's/^newest=//p' "$work/DEBIAN/preinst")
next=$((level + 1))
sed -i "s/^newest=.*/newest=$next/" "$work/DEBIAN/preinst"
sed -i 's/^Version: .*/&+next/' "$work/DEBIAN/control"
unit=$(find "$work" -name skep.service)
sed -i "s/^ExecStart=/Environment=SKEP_NEWEST_LEVEL=$next\n&/" "$unit"
dpkg-deb -Znone --build "$work" "$2"
"#;

/// Builds a Debian package of an already built `skep` and its companions. Requires the setup for
/// `Purpose::Package`, and `setup::install_cross_compiler`.
///
/// # Errors
/// When a file cannot be created, or cargo-deb fails.
pub fn build_deb(source: &Source, program: &Program, is_quick: bool) -> Result<PathBuf> {
    // `package.metadata.deb` refers to this directory.
    let staging = source.root.join("target/package/made");
    if staging.exists() {
        fs::remove_dir_all(&staging).with_context(|| format!("remove {}", staging.display()))?;
    }
    install_stripped(program, &staging.join("usr/bin"), "skep", is_quick)?;
    for name in build_agent::COMPANIONS {
        let companion = Program::from_path(&build_agent::companion(&program.path, name)?)?;
        install_stripped(&companion, &staging.join("usr/lib/skep"), name, is_quick)?;
    }
    let share = staging.join("usr/share");
    let mut manuals = program.command();
    command::run(manuals.arg("manuals").arg(&share), TIMEOUT)?.ok()?;
    let documents = share.join("doc/skep");
    write(&documents.join("third-party.txt"), &licences::texts(program)?)?;
    write(&documents.join("changelog"), &changelog(source)?)?;
    let pages = doc_pages(source.root)?;
    for page in &pages {
        let text = strip_dead_links(&source.read(page)?, page, &pages);
        write(&documents.join(page), &text)?;
    }
    for document in ["third-party.txt", "changelog"] {
        let mut gzip = Command::new("gzip");
        command::run(
            gzip.args(["--best", "--no-name"]).arg(documents.join(document)),
            TIMEOUT,
        )?
        .ok()?;
    }
    // Never change this file: dpkg would stop an unattended upgrade on each host where it was edited.
    write(
        &staging.join("etc/skep/skep.toml"),
        &source.read("packaging/skep.toml")?,
    )?;
    cargo_deb(source, program.architecture, is_quick)
}

/// Copies the program without its debug information, but with the symbols that name the functions in a backtrace.
/// A quick package has no symbols either, because those of a debug build would slow down every installation.
fn install_stripped(program: &Program, dir: &Path, name: &str, is_quick: bool) -> Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("make {}", dir.display()))?;
    let mut strip = Command::new(program.architecture.tool("strip"));
    strip
        .arg(if is_quick { "--strip-all" } else { "--strip-debug" })
        .arg("--remove-section=.comment")
        .arg("-o")
        .arg(dir.join(name))
        .arg(&program.path);
    command::run(&mut strip, TIMEOUT)?.ok()?;
    Ok(())
}

/// Writes a file, and first creates its parent directories.
pub fn write(path: &Path, text: &str) -> Result<()> {
    let dir = path.parent().context("the path has no parent directory")?;
    fs::create_dir_all(dir).with_context(|| format!("make {}", dir.display()))?;
    fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

/// The documents to package, as paths in the repository.
fn doc_pages(root: &Path) -> Result<Vec<String>> {
    let mut pages = ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "SECURITY.md"]
        .map(String::from)
        .to_vec();
    let mut dirs = vec!["docs".to_string()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(root.join(&dir)).with_context(|| format!("read {dir}"))? {
            let name = entry.with_context(|| format!("read {dir}"))?.file_name();
            let path = format!("{dir}/{}", name.to_string_lossy());
            if root.join(&path).is_dir() {
                dirs.push(path);
            } else if path.ends_with(".md") || path.ends_with(".schema.json") {
                pages.push(path);
            }
        }
    }
    pages.sort();
    Ok(pages)
}

/// Replaces each link to a file that is not in the package, such as the Vagrantfile, with the link's text. An
/// image is replaced with its alt text.
fn strip_dead_links(text: &str, page: &str, pages: &[String]) -> String {
    let mut output = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("](") {
        output.push_str(before);
        let (target, tail) = after.split_once(')').unwrap_or((after, ""));
        let path = target.split('#').next().unwrap_or_default();
        let path = resolve(page, path);
        let is_live = target.contains("://") || target.starts_with('#') || pages.contains(&path);
        match output.rfind('[') {
            Some(start) if !is_live => {
                let is_image = output[..start].ends_with('!');
                output.replace_range(start - usize::from(is_image)..=start, "");
            }
            _ => output.push_str(&format!("]({target})")),
        }
        rest = tail;
    }
    output + rest
}

/// Returns the Debian changelog. Fails unless its first entry is for this version.
fn changelog(source: &Source) -> Result<String> {
    let text = source.read("packaging/changelog")?;
    let version = source.version;
    ensure!(
        text.starts_with(&format!("skep ({version})")),
        "packaging/changelog has no entry for version {version}: say there what is new for users"
    );
    Ok(text.replace("MAINTAINER", MAINTAINER))
}

fn cargo_deb(source: &Source, architecture: Architecture, is_quick: bool) -> Result<PathBuf> {
    let mut cargo = Command::new("cargo-deb");
    cargo.current_dir(source.root);
    if let Some(time) = source.time {
        cargo.env("SOURCE_DATE_EPOCH", time.to_string());
    }
    cargo.args(["deb", "--package", "skep", "--no-build", "--no-strip", "--locked"]);
    if !architecture.is_native() {
        cargo.args(["--target", &architecture.rust_target()]);
        // dpkg-shlibdeps looks there. The programs of this machine skip libraries of another architecture.
        cargo.env("LD_LIBRARY_PATH", architecture.cross_root().join("lib"));
    }
    if let Some(label) = source.version_override {
        cargo.args(["--deb-version", label]);
    }
    // cargo-deb's own compression takes minutes in the debug build that `setup` installs. It also warns about
    // files that it did not build.
    cargo.args(["--compress-system", "--quiet"]);
    if is_quick {
        cargo.args(["--fast", "--compress-type", "gz"]);
    }
    let stdout = command::run(cargo.arg("--output").arg(&source.output), TIMEOUT)?.ok()?;
    let path = stdout.lines().next_back().context("cargo-deb names no package")?;
    let package = PathBuf::from(path.trim());
    // cargo-deb only warns if it cannot find out which libraries the program needs.
    let mut field = Command::new("dpkg-deb");
    let depends = command::run(field.arg("--field").arg(&package).arg("Depends"), TIMEOUT)?.ok()?;
    ensure!(
        depends.contains("libc6"),
        "{} does not depend on libc6: dpkg-shlibdeps has failed",
        package.display()
    );
    Ok(package)
}

/// Packs the files of a Debian package together with `install.sh` and the scripts that the package runs.
pub fn build_archive(source: &Source, package: &Path) -> Result<PathBuf> {
    let name = package
        .file_stem()
        .context("the package has a name")?
        .to_string_lossy();
    let name = name.replace('_', "-");
    let output_dir = &source.output;
    let time = source
        .time
        .map(|time| format!("--mtime=@{time}"))
        .unwrap_or_default();
    let staging = output_dir.join(&name);
    let archive = output_dir.join(format!("{name}.tar.gz"));
    let script = format!(
        "rm -rf {staging} && mkdir -p {staging}/scripts && dpkg-deb --extract {package} {staging}/files && \
         cp -p packaging/install.sh {staging}/ && cp -p packaging/scripts/* {staging}/scripts/ && \
         tar --create --gzip --owner=0 --group=0 --numeric-owner --sort=name {time} --file={archive} --directory={output_dir} {name} && \
         rm -r {staging}",
        staging = quoted(&staging),
        package = quoted(package),
        archive = quoted(&archive),
        output_dir = quoted(output_dir),
    );
    let mut shell = Command::new("sh");
    command::run(shell.current_dir(source.root).args(["-c", &script]), TIMEOUT)?.ok()?;
    Ok(archive)
}

fn quoted(path: &Path) -> String {
    command::quote(&path.to_string_lossy())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_of_a_packaged_program_names_its_functions() {
        const IS_CHILD: &str = "SKEP_TEST_PANIC";
        if std::env::var_os(IS_CHILD).is_some() {
            skep_process::lifecycle::abort_on_panic();
            fail_on_purpose();
        }
        let dir = tempfile::tempdir().unwrap();
        let program = Program::from_path(&std::env::current_exe().unwrap()).unwrap();
        install_stripped(&program, dir.path(), "copy", false).unwrap();
        let mut child = Command::new(dir.path().join("copy"));
        child.arg("a_panic_of_a_packaged_program").current_dir(&dir);
        let output = child
            .env(IS_CHILD, "1")
            .env_remove("RUST_BACKTRACE")
            .output()
            .unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(log.contains("panicked at xtask/src/package.rs"), "{log}");
        assert!(log.contains("package::tests::fail_on_purpose"), "{log}");
    }

    #[inline(never)]
    fn fail_on_purpose() {
        panic!("a test");
    }

    #[test]
    fn a_packaged_page_links_to_packaged_pages_only() {
        let pages = ["README.md", "docs/install.md"].map(String::from);
        let links = |text| strip_dead_links(text, "README.md", &pages);
        let kept = "[install](docs/install.md#ports), [rustup](https://rustup.rs) and [above](#top)";
        assert_eq!(links(kept), kept);
        assert_eq!(
            links("see [LICENSE](LICENSE), [a] and more"),
            "see LICENSE, [a] and more"
        );
        assert_eq!(links("so: ![The page](docs/images/page.png)"), "so: The page");
        let docs = |text| strip_dead_links(text, "docs/network.md", &pages);
        assert_eq!(
            docs("[a](install.md) [b](../README.md#x) [c](../x.md)"),
            "[a](install.md) [b](../README.md#x) c"
        );
    }
}
