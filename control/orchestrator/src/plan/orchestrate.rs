//! Decides which tasks a service needs next. `replicated.rs`, `global.rs` and `jobs.rs` each plan the tasks
//! for one kind of service. `cron.rs` decides when a scheduled service runs. The code that all modes share is
//! in `slot.rs`.

mod cron;
mod global;
mod jobs;
mod replicated;

use skep_model::*;

use super::round::{Round, Slots};
use super::slot::remove;

pub fn reconcile<'a>(round: &mut Round<'a, '_>, service: &'a Service, slots: &Slots<'a>) {
    if let Some(status) = &service.cron {
        return cron::reconcile(round, service, status, slots);
    }
    match &service.spec.mode {
        Some(ServiceMode::Global(_)) => global::reconcile(round, service, slots),
        Some(ServiceMode::ReplicatedJob(job)) => {
            jobs::reconcile_replicated(round, service, job, slots, &jobs::JobRun::newest(service));
        }
        Some(ServiceMode::GlobalJob(_)) => {
            jobs::reconcile_global(round, service, slots, &jobs::JobRun::newest(service));
        }
        Some(ServiceMode::Replicated(_)) | None => replicated::reconcile(round, service, slots),
    }
}

/// Removes all tasks of a service that has been removed.
pub fn remove_all<'a>(round: &mut Round<'a, '_>, slots: &Slots<'a>) {
    for slot in slots.values() {
        remove(round, slot);
    }
}
