//! The kinds of loss that a migration can cause, for the option `--accept-loss`.

use std::str::FromStr;

use anyhow::Context;

/// A kind of loss. Users accept each kind separately, so that accepting a harmless loss does not also accept
/// a serious one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// An entire service is lost.
    Services,
    /// A network, secret, config, node or other object is lost.
    Objects,
    /// A single setting of an object is lost.
    Settings,
    /// A standalone container loses its overlay networks.
    Containers,
    /// The swarm's latest changes may be lost, because files are damaged or a change is not known to be
    /// committed.
    Changes,
    /// An unfinished rolling update is applied to all tasks at once, or a failed one is rolled back.
    Updates,
    /// A task that runs now may not start again.
    Tasks,
    /// An unfinished job loses its progress.
    Jobs,
    /// It is uncertain which host has a task's data.
    Data,
    /// An allow list, encryption or autolock is lost.
    Protection,
    /// A feature that only Skep has is lost.
    Features,
    /// A published port refuses clients that it serves in Swarm.
    Ports,
}

impl Loss {
    const ALL: [Loss; 12] = [
        Loss::Services,
        Loss::Objects,
        Loss::Settings,
        Loss::Containers,
        Loss::Changes,
        Loss::Updates,
        Loss::Tasks,
        Loss::Jobs,
        Loss::Data,
        Loss::Protection,
        Loss::Features,
        Loss::Ports,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Loss::Services => "services",
            Loss::Objects => "objects",
            Loss::Settings => "settings",
            Loss::Containers => "containers",
            Loss::Changes => "changes",
            Loss::Updates => "updates",
            Loss::Tasks => "tasks",
            Loss::Jobs => "jobs",
            Loss::Data => "data",
            Loss::Protection => "protection",
            Loss::Features => "features",
            Loss::Ports => "ports",
        }
    }
}

impl FromStr for Loss {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Loss> {
        let found = Loss::ALL.into_iter().find(|kind| kind.name() == text);
        found.with_context(|| format!("the kinds are {}", Loss::ALL.map(Loss::name).join(", ")))
    }
}
