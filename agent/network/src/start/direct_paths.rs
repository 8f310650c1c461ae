//! Starts the task that tests direct paths.

use skep_ebpf_loader::Datapath;
use tokio::sync::mpsc;

use super::{REQUEST_QUEUE_SIZE, Startup};
use crate::NetworkError;
use crate::direct_paths::io::tester::{self, PathRequest};

impl Startup {
    pub(super) fn start_direct_paths(
        &mut self,
        datapath: &Datapath,
    ) -> Result<mpsc::Sender<PathRequest>, NetworkError> {
        let (sender, requests) = mpsc::channel(REQUEST_QUEUE_SIZE);
        self.spawn(tester::run(tester::Setup {
            self_index: self.config.self_index,
            address: self.config.data_path_address,
            data_path_port: self.config.data_path_port,
            desired: self.desired.clone(),
            mtu: self.sinks.mtu.subscribe(),
            links: self.driver.links().clone(),
            maps: datapath.direct_paths()?,
            requests,
        }));
        Ok(sender)
    }
}
