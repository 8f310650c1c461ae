//! The kinds of objects that have labels.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    Service,
    /// The gateway's service. It also accepts the labels of [`Scope::Service`].
    Gateway,
    /// The container spec of a service.
    TaskContainer,
    /// A container that is created directly, as by `docker run`.
    PlainContainer,
    Node,
    Swarm,
    Network,
    Volume,
    Secret,
    Config,
}

impl Scope {
    pub fn noun(self) -> &'static str {
        match self {
            Scope::Service => "a service",
            Scope::Gateway => "the gateway",
            Scope::TaskContainer => "a service's containers",
            Scope::PlainContainer => "a plain container",
            Scope::Node => "a node",
            Scope::Swarm => "the swarm",
            Scope::Network => "a network",
            Scope::Volume => "a volume",
            Scope::Secret => "a secret",
            Scope::Config => "a config",
        }
    }

    /// Says where and how a user sets a label of this scope.
    pub(super) fn advice(self) -> String {
        let how = match self {
            Scope::Service => " (`deploy.labels` in a stack file, or `docker service create --label`)",
            Scope::TaskContainer => " (`labels` outside of `deploy` in a stack file, or `--container-label`)",
            Scope::Gateway => " (`skep gateway on --set`)",
            Scope::Node => " (`docker node update --label-add`)",
            _ => "",
        };
        format!("it belongs on {}{how}", self.noun())
    }

    pub(super) fn is_among(self, scopes: &[Scope]) -> bool {
        scopes.contains(&self) || (self == Scope::Gateway && scopes.contains(&Scope::Service))
    }
}
