//! The purposes for which `setup` installs tools, and which command has which purposes.

/// An activity of a command, which determines the tools that the command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Compile the agent.
    Agent,
    /// Compile the gateway.
    Gateway,
    /// Compile the eBPF programs that the agent embeds.
    Ebpf,
    /// Run nodes on this machine: the demo, tests and benches.
    Nodes,
    /// Order certificates from a local ACME server.
    Certificates,
    /// Run any test.
    TestRunner,
    /// Run the tests that use third-party clients and servers.
    Tests,
    /// Run nodes or machines with the newest Docker Engine.
    NewestEngine,
    Lint,
    Benches,
    /// Make the Debian package.
    Package,
    /// Make and sign an apt repository. A release and some tests do that.
    AptRepository,
    /// Make the rpm package and its repository.
    Rpm,
    /// Run the tests in a virtual machine.
    VirtualMachine,
    /// Run the Vagrant testbed.
    Vagrant,
    /// Compile for arm64 on an amd64 machine, and run the result.
    Arm64,
    /// Run an arm64 virtual machine.
    Arm64Machine,
    /// Boot Debian machines with systemd, and install the package there.
    Machines,
    /// Unpack Debian packages into a root file system.
    Rootfs,
}

impl Purpose {
    /// Everything needed to build all programs, with an agent that can start.
    pub const BUILD: &[Purpose] = &[Purpose::Agent, Purpose::Gateway, Purpose::Ebpf];
    /// Everything needed for daily work on Skep.
    pub const DEVELOPMENT: &[Purpose] = &[
        Purpose::Nodes,
        Purpose::Certificates,
        Purpose::Tests,
        Purpose::NewestEngine,
        Purpose::AptRepository,
        Purpose::TestRunner,
        Purpose::Benches,
        Purpose::Lint,
        Purpose::Package,
        Purpose::Machines,
        Purpose::Rootfs,
    ];
    /// Everything needed to build and run the agent without the other programs.
    pub const AGENT_ONLY: &[Purpose] = &[Purpose::Agent, Purpose::Ebpf, Purpose::Nodes];
    pub const DEMO: &[Purpose] = &[Purpose::Nodes];
    pub const DEMO_GATEWAY: &[Purpose] = &[Purpose::Nodes, Purpose::Certificates];
    pub const TEST: &[Purpose] = &[
        Purpose::Nodes,
        Purpose::Certificates,
        Purpose::Tests,
        Purpose::NewestEngine,
        Purpose::AptRepository,
        Purpose::Rootfs,
    ];
    pub const TEST_MACHINES: &[Purpose] = &[
        Purpose::Nodes,
        Purpose::Package,
        Purpose::AptRepository,
        Purpose::Machines,
        Purpose::NewestEngine,
        Purpose::Rootfs,
    ];
    pub const VAGRANT: &[Purpose] = &[
        Purpose::Agent,
        Purpose::VirtualMachine,
        Purpose::Vagrant,
        Purpose::Rootfs,
    ];
    pub const LINT: &[Purpose] = &[Purpose::Agent, Purpose::Gateway, Purpose::Lint];
    pub const PACKAGE: &[Purpose] = &[Purpose::Package];
    pub const RELEASE: &[Purpose] = &[Purpose::Package, Purpose::AptRepository, Purpose::Rpm];
    pub const BENCH: &[Purpose] = &[Purpose::Nodes, Purpose::Benches];
}
