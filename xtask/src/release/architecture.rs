//! The processor architectures that a release is made for.

/// The names that different tools have for one architecture.
pub struct Architecture {
    pub debian: &'static str,
    pub rpm: &'static str,
    /// The target tuple of rustc.
    pub rust: &'static str,
}

/// Each entry gets a program, two packages, an archive and an SBOM. `package::debian` strips and runs the program on the build
/// machine, and labels the package with that machine's architecture. An entry for a foreign architecture must change that, too.
pub const ALL: &[Architecture] = &[Architecture {
    debian: "amd64",
    rpm: "x86_64",
    rust: "x86_64-unknown-linux-gnu",
}];
