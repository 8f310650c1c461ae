//! The version of the running build.
//!
//! The compiler gets it in `SKEP_BUILD_VERSION`, from xtask or from `common/process/program_build.rs`. A debug
//! build has the version in `Cargo.toml`. The programs' `main` functions read the variable, and not this crate, so
//! that a new version recompiles no library.

use std::sync::OnceLock;

static VERSION: OnceLock<&'static str> = OnceLock::new();

/// Returns the version of this build, in the syntax of Semantic Versioning.
pub fn get() -> &'static str {
    VERSION.get().copied().unwrap_or(env!("CARGO_PKG_VERSION"))
}

#[doc(hidden)]
pub fn init(version: Option<&'static str>) {
    if let Some(version) = version {
        VERSION.get_or_init(|| version);
    }
}

/// Sets the version of this build. Each program calls this first in `main`.
#[macro_export]
macro_rules! init_version {
    () => {
        $crate::version::init(option_env!("SKEP_BUILD_VERSION"))
    };
}
