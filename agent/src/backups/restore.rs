//! Restores volumes from a backup or a copy. Fetches the data beside the volumes while the tasks run, waits until the managers have stopped the
//! tasks, and then swaps the data. The present data is kept under another name.
//!
//! Each step may be cut short by a crash, and is then repeated. Once the first volume may have been swapped, the restore never gives up.
//! Otherwise a task could start on volumes from different instants.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use skep_plumbing::{FileContext, disk};
use skep_swarm::model::{ReportVolumeJob, VolumeJobItem, VolumeJobPhase};
use tokio::sync::watch;
use tokio::time::sleep;

use super::job::Job;
use super::order::Work;
use super::scratch::ensure_plain_mounts;
use crate::copies::rounds;
use crate::io::blocking::in_place;
use crate::moves::fault::{Fault, until};
use crate::moves::place::{Aside, Place, exists, rename};

const SWAP_AGAIN: Duration = Duration::from_secs(2);

/// The steps of a restore that touch the node. Each may be repeated.
#[async_trait]
trait Steps: Sync {
    /// Does nothing if an earlier attempt has fetched the data.
    async fn fetch(&self) -> Result<(), Fault>;
    /// Returns the names under which the previous data is kept.
    async fn swap(&self) -> Result<Vec<String>, Fault>;
    fn has_begun_swap(&self) -> Result<bool, Fault>;
}

pub async fn run(job: &Job) -> Result<String, Fault> {
    restore(job, &job.item, &job.report).await
}

async fn restore(
    steps: &impl Steps,
    item: &watch::Receiver<VolumeJobItem>,
    report: &watch::Sender<ReportVolumeJob>,
) -> Result<String, Fault> {
    let mut is_fetched = false;
    loop {
        let attempt = async {
            steps.fetch().await?;
            is_fetched = true;
            if report.borrow().phase() != VolumeJobPhase::Swapping {
                report.send_modify(|report| {
                    report.set_phase(VolumeJobPhase::Swapping);
                    report.status.text = "stopping the tasks".to_string();
                    report.status.done_bytes = 0;
                });
            }
            until(item, |item| item.may_swap).await;
            steps.swap().await
        };
        match attempt.await {
            Ok(kept) if kept.is_empty() => return Ok("restored; there was no data before".to_string()),
            Ok(kept) => {
                return Ok(format!(
                    "restored; the data from before is kept as {}",
                    kept.join(", ")
                ));
            }
            // If the marks cannot be read, the swap may have begun.
            Err(fault) if !(fault.is_transient && is_fetched) && steps.has_begun_swap() == Ok(false) => {
                return Err(fault);
            }
            Err(fault) => {
                report.send_if_modified(|report| {
                    std::mem::replace(&mut report.status.error, fault.text.clone()) != fault.text
                });
                sleep(SWAP_AGAIN).await;
            }
        }
    }
}

/// This file exists in the first work folder from just before the first rename.
fn swap_mark(place: &Place) -> PathBuf {
    place.work.join("swapping")
}

#[async_trait]
impl Steps for Job {
    async fn fetch(&self) -> Result<(), Fault> {
        let mut marks = Vec::new();
        for place in self.scratch.places()? {
            marks.push(in_place(|| exists(&place.complete()))?);
        }
        if (marks.is_empty() || marks.contains(&false)) && !self.has_begun_swap()? {
            fetch(self).await?;
        }
        Ok(())
    }

    async fn swap(&self) -> Result<Vec<String>, Fault> {
        swap(self).await
    }

    fn has_begun_swap(&self) -> Result<bool, Fault> {
        let places = self.scratch.places()?;
        Ok(places
            .first()
            .map_or(Ok(false), |first| in_place(|| exists(&swap_mark(first))))?)
    }
}

async fn fetch(job: &Job) -> Result<(), Fault> {
    let (asked, mut volumes) = (job.item().job, Vec::new());
    job.say(if asked.copy.is_some() {
        "fetching the copy"
    } else {
        "fetching the backup"
    });
    for volume in asked.volumes {
        let live = job.store.found_or_new(&volume, HashMap::new()).await?;
        volumes.push((volume, live));
    }
    let parts = job.scratch.begin(&volumes).await?;
    match &asked.copy {
        Some(instant) => rounds::fetch(&job.store, &job.view, instant, &parts).await?,
        None => {
            job.work(Work::Fetch {
                id: asked.backup,
                parts: parts.clone(),
            })
            .await?
        }
    }
    let items = job.view.desired.borrow().items.clone();
    ensure_plain_mounts(&items, &parts)?;
    for place in job.scratch.places()? {
        in_place(|| disk::replace(&place.complete(), b"")).on_file("write", place.complete())?;
    }
    Ok(())
}

async fn swap(job: &Job) -> Result<Vec<String>, Fault> {
    let (asked, store, places) = (job.item().job, &job.store, job.scratch.places()?);
    for (volume, place) in asked.volumes.iter().zip(&places) {
        store.ensure_unused(volume, &place.live).await?;
    }
    if let Some(mark) = places.first().map(swap_mark) {
        in_place(|| disk::replace(&mark, b"")).on_file("write", &mark)?;
    }
    let mut kept = Vec::new();
    for (volume, place) in asked.volumes.iter().zip(&places) {
        let name = Aside::Replaced.name_at(volume, asked.created_at);
        if in_place(|| exists(&place.incoming()))? {
            store.keep(volume, &place.live, &name).await?;
            in_place(|| rename(&place.incoming(), &place.live))?;
        }
        kept.extend(store.with_data(&name).await?.map(|_| name));
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::timeline::Timeline;

    /// The swap fails until second 103.
    struct Scripted {
        log: Timeline,
        fetched: Result<(), Fault>,
        has_begun: Result<bool, Fault>,
    }

    #[async_trait]
    impl Steps for Scripted {
        async fn fetch(&self) -> Result<(), Fault> {
            self.fetched.clone()
        }

        async fn swap(&self) -> Result<Vec<String>, Fault> {
            self.log.record("swap");
            self.log.fail_during(0..103).map(|()| Vec::new())
        }

        fn has_begun_swap(&self) -> Result<bool, Fault> {
            self.has_begun.clone()
        }
    }

    /// The tasks have stopped at second 100.
    async fn play(fetched: Result<(), Fault>, has_begun: Result<bool, Fault>) -> String {
        let steps = Scripted {
            log: Timeline::new(),
            fetched,
            has_begun,
        };
        let item = watch::Sender::new(VolumeJobItem::default());
        let report = watch::Sender::default();
        let subject = async {
            let result = restore(&steps, &item.subscribe(), &report).await;
            steps.log.record(if result.is_ok() { "done" } else { "failed" });
        };
        let script = async {
            steps.log.at(100).await;
            assert_eq!(report.borrow().phase(), VolumeJobPhase::Swapping);
            item.send_modify(|item| item.may_swap = true);
            steps.log.at(600).await;
        };
        steps.log.run(subject, script).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_restore_gives_up_before_the_first_rename() {
        assert_eq!(
            play(Err(Fault::transient("no route")), Ok(false)).await,
            "0 failed, 0 exit"
        );
        assert_eq!(play(Ok(()), Ok(false)).await, "100 swap, 100 failed, 100 exit");
    }

    #[tokio::test(start_paused = true)]
    async fn a_swap_that_may_have_begun_is_retried_until_it_succeeds() {
        for has_begun in [Ok(true), Err(Fault::lasting("unreadable"))] {
            assert_eq!(
                play(Ok(()), has_begun).await,
                "100 swap, 102 swap, 104 swap, 104 done, 104 exit"
            );
        }
    }
}
