//! Tells the user of a system without apt which packages to install.

use std::collections::BTreeSet;

/// Each package manager with the command that installs packages.
const MANAGERS: [(&str, &str); 2] = [("dnf", "dnf install"), ("pacman", "pacman -S --needed")];
/// The Debian packages of `demo` and `test`, each with its names for the [`MANAGERS`].
const NAMES: &[(&str, [&str; 2])] = &[
    ("busybox-static", ["busybox", "busybox"]),
    ("cmake", ["cmake", "cmake"]),
    ("docker-cli|docker.io", ["docker-cli", "docker"]),
    ("docker.io", ["moby-engine", "docker"]),
    ("gcc", ["gcc", "gcc"]),
    ("iproute2", ["iproute iproute-tc", "iproute2"]),
    ("iptables", ["iptables-nft", "iptables"]),
    ("libc6-dev", ["glibc-static", "glibc"]),
    ("make", ["make", "make"]),
    ("nftables", ["nftables", "nftables"]),
    ("procps", ["procps-ng", "procps-ng"]),
];

/// Returns the error for these missing Debian packages.
pub fn advice(packages: &[&str], has_program: impl Fn(&str) -> bool) -> String {
    let manager = MANAGERS.iter().position(|(program, _)| has_program(program));
    let (mut known, mut unknown) = (BTreeSet::new(), BTreeSet::new());
    for package in packages {
        match manager.zip(NAMES.iter().find(|(name, _)| name == package)) {
            Some((index, (_, names))) => known.insert(names[index]),
            None => unknown.insert(package.split_once('|').map_or(*package, |(first, _)| first)),
        };
    }
    let mut text =
        "xtask installs packages only with apt. Install them, and repeat this command.".to_string();
    if let Some(index) = manager.filter(|_| !known.is_empty()) {
        text += &format!(
            "\n    sudo {} {}",
            MANAGERS[index].1,
            Vec::from_iter(known).join(" ")
        );
    }
    if !unknown.is_empty() {
        text += &format!(
            "\nFind the equivalents of these Debian packages: {}",
            Vec::from_iter(unknown).join(" ")
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::prerequisites::PREREQUISITES;
    use super::super::purpose::Purpose;
    use super::*;

    #[test]
    fn one_command_installs_all_packages_of_the_demo_and_the_tests() {
        let purposes = [Purpose::BUILD, Purpose::DEMO, &[Purpose::TestRunner]].concat();
        let needs = PREREQUISITES
            .iter()
            .filter(|need| purposes.contains(&need.purpose));
        let packages = Vec::from_iter(needs.flat_map(|need| need.packages()).copied());
        for (manager, command) in MANAGERS {
            let text = advice(&packages, |program| program == manager);
            assert!(text.lines().last().unwrap().contains(command), "{text}");
        }
    }

    #[test]
    fn unknown_packages_keep_their_debian_names() {
        let packages = ["docker.io", "bird2"];
        let text = advice(&packages, |program| program == "dnf");
        assert!(text.contains("dnf install moby-engine\n") && text.ends_with(": bird2"));
        assert!(advice(&packages, |_| false).ends_with(": bird2 docker.io"));
    }
}
