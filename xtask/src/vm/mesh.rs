//! The target `machines` of `cargo xtask vm`: prepares the test of a migration with Docker's routing mesh
//! (`tests/tests/machines/migrate_routing_mesh.rs`). That mesh needs IPVS, and Docker's encrypted networks
//! need ESP. The cloud kernel has both.

use std::path::Path;

use anyhow::Result;
use skep_tests::command::quote;
use skep_tests::machines::rootfs;
use skep_tests::{images, testbox, wait};

use crate::setup::{self, Purpose};
use crate::{package, step};

/// The test machines are containers, and cannot load modules. From `xfrm_user` on, the modules are for
/// encrypted networks.
const MODULES: &str = "ip_vs ip_vs_rr xt_ipvs br_netfilter vxlan tun \
    xfrm_user esp4 gcm ctr ghash-generic seqiv drbg xt_u32 xt_bpf xt_policy xt_mark wireguard";
/// The namespace of Docker's mesh must forward packets, and inherits that setting from the guest's first
/// namespace.
const ENABLE_FORWARDING: &str = "echo 1 >/proc/sys/net/ipv4/ip_forward";
/// The factor by which the harness extends its timeouts in the guest.
const TIMEOUT_FACTOR: u32 = 5;

/// Builds on the host everything that would be slow in the guest. Returns the guest's command, which runs
/// `tests` with a package of `program`.
pub fn command(program: &Path, tests: &str) -> Result<String> {
    setup::run(Purpose::TEST_MACHINES, false)?;
    rootfs::make()?;
    let testbox = testbox::build()?;
    images::archive(&testbox)?;
    step::timed("make two packages", || package::build_upgrade_packages(program))?;
    let files = [
        (testbox::PREBUILT_VAR, testbox),
        ("SKEP_PACKAGE", package::current_package()),
        ("SKEP_PACKAGE_NEXT", package::next_package()),
    ];
    let files = files.map(|(name, path)| format!("{name}={}", quote(&path.to_string_lossy())));
    Ok(format!(
        "modprobe --all {MODULES} && {ENABLE_FORWARDING} && {}={TIMEOUT_FACTOR} {} SKEP_DOCKERS_MESH=1 {tests}",
        wait::SLOWNESS_VAR,
        files.join(" ")
    ))
}
