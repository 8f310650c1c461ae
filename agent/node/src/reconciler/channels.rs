//! The channels that the reconciler and its worker read and write.

use std::sync::Arc;

use skep_manager::NodeClient;
use skep_model::NodeDescription;
use skep_model::desired_state::{DesiredState, Statuses};
use skep_network::Network;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::state::{MemberChannels, SelfReporter};

pub struct Channels {
    pub(super) has_data_plane: bool,
    pub(super) client: Arc<NodeClient>,
    pub(super) desired: watch::Receiver<DesiredState>,
    pub(super) network: watch::Receiver<Option<Arc<Network>>>,
    pub(super) statuses: watch::Sender<Statuses>,
    pub(super) description: watch::Sender<Option<NodeDescription>>,
    pub(super) reporter: SelfReporter,
    pub(super) shutdown: CancellationToken,
}

impl Channels {
    pub fn new(all: &MemberChannels) -> Channels {
        Channels {
            has_data_plane: all.has_data_plane,
            client: all.client.clone(),
            desired: all.desired.subscribe(),
            network: all.network.subscribe(),
            statuses: all.statuses.clone(),
            description: all.description.clone(),
            reporter: all.reporter(),
            shutdown: all.shutdown.clone(),
        }
    }
}
