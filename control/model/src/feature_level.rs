//! The feature levels that this version supports. `control/orchestrator/src/feature_level.rs` explains the
//! levels, and applies their rules.

/// The level from which managers apply the rules that keep a database on its files.
pub const DATABASES: u32 = 2;
/// The level from which a database on an external volume that binds a directory is pinned, and all refusals quote
/// the names in their commands.
pub const EXTERNAL_VOLUMES: u32 = 3;
/// The level from which tasks with data outlive their node's agent.
pub const KEPT_TASKS: u32 = 4;
/// The level from which nodes keep spare copies of images, and a new swarm rotates its tasks' logs.
pub const UNATTENDED: u32 = KEPT_TASKS;
/// The newest level that this version supports. A new swarm starts at this level.
pub const LATEST: u32 = KEPT_TASKS;
/// The level of a simulated next version, for tests of upgrades. An agent supports it only with the hidden
/// option `--newest-level`.
pub const TEST_ONLY: u32 = LATEST + 1;
