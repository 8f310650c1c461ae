//! The context that all job steps share: the job's assignment, the node's volumes, the repository, and the
//! report to the managers.

use serde::de::DeserializeOwned;
use skep_model::{ReportVolumeJob, VolumeJobAssignment};
use skep_storage::backups::Work;
use tokio::sync::watch;

use super::scratch::Scratch;
use super::worker_client::run_worker;
use crate::context::NodeContext;
use crate::error::VolumeError;
use crate::freezer::Freezer;
use crate::local::data_dirs::Store;

pub struct Job {
    pub store: Store,
    pub context: NodeContext,
    pub freezer: Freezer,
    pub scratch: Scratch,
    pub assignment: watch::Receiver<VolumeJobAssignment>,
    /// The job's status. Its newest value is sent to the managers.
    pub report: watch::Sender<ReportVolumeJob>,
}

impl Job {
    pub fn new(context: &NodeContext, assignment: watch::Receiver<VolumeJobAssignment>) -> Job {
        let job = assignment.borrow().job.clone();
        Job {
            store: Store::new(context),
            context: context.clone(),
            freezer: Freezer::new(context),
            scratch: Scratch::for_job(&context.state_dir, &job.id),
            assignment,
            report: watch::Sender::new(ReportVolumeJob {
                id: job.id,
                phase: job.phase,
                ..ReportVolumeJob::default()
            }),
        }
    }

    pub fn assignment(&self) -> VolumeJobAssignment {
        self.assignment.borrow().clone()
    }

    /// Reports that a new step has begun, and resets the progress.
    pub fn report_step(&self, step: &str) {
        self.report
            .send_modify(|report| (report.status.text, report.status.done_bytes) = (step.to_string(), 0));
    }

    pub fn report_progress(&self, bytes: u64) {
        self.report
            .send_if_modified(|report| std::mem::replace(&mut report.status.done_bytes, bytes) != bytes);
    }

    /// Runs a repository operation in a worker, and reports the progress.
    pub async fn work<T: DeserializeOwned>(&self, work: Work) -> Result<T, VolumeError> {
        let repository = self
            .context
            .desired
            .borrow()
            .assignments
            .repositories
            .values()
            .next()
            .cloned();
        let repository =
            repository.ok_or_else(|| VolumeError::permanent("the swarm has no backup repository"))?;
        run_worker(&repository, work, |bytes| self.report_progress(bytes)).await
    }
}
