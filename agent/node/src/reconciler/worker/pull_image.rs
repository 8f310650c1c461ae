//! Gets a task's image from a registry or from another node, or builds it if it is built in. Decides when to
//! pull an image again, and when a failed pull rejects the task ("No such image").

use skep_docker::engine::image_origin::Origin;
use skep_docker::engine::shared_pulls::{Purpose, REFRESH_IDLE_TIMEOUT};
use skep_docker::engine::{EngineError, builtin_images};
use skep_host::error_format::chain;
use skep_model::{ErrorReason, NodeId, TaskAssignment, image_name};
use tokio::time::Instant;

use super::{Outcome, Worker, reject_or_retry, rejected_for, retry};

impl Worker {
    /// Pulls the task's image. A failed pull is an error only if the node has no copy of the image. The pull
    /// is cancelled if the task is no longer desired. Returns a warning if the task falls back to that copy,
    /// and a registry may have a newer one.
    pub(super) async fn fetch_image(&self, task: &TaskAssignment) -> Result<Option<String>, Outcome> {
        let spec = &task.spec.container;
        let origin = self
            .pulls
            .image_origin(&self.engine, spec.engine_image())
            .await
            .map_err(reject_or_retry)?;
        let present = origin.is_some();
        if present && (spec.local_image.is_some() || image_name::is_pinned(&spec.image)) {
            return Ok(None);
        }
        if let Some(local) = &spec.local_image {
            return tokio::select! {
                fetched = self.images.try_fetch(&spec.image, local) => fetched.map(|()| None).map_err(|error| {
                    match error.is_transient {
                        true => Outcome::Retry { reason: error.message },
                        false => rejected_for(ErrorReason::NoLocalImage, error.message),
                    }
                }),
                () = self.wait_until_cancelled(&task.id) => Err(Outcome::Inspect(task.name(&self.node_id()))),
            };
        }
        if builtin_images::is_builtin(&spec.image) {
            return self.ensure_builtin_image(&spec.image).await.map(|()| None);
        }
        let auth = spec.registry_auth.as_deref();
        let is_from_registry = origin == Some(Origin::Registry);
        let purpose = match (
            present,
            task.needs_newest_image || task.is_first && is_from_registry,
        ) {
            (false, _) => Purpose::Missing,
            (true, true) => Purpose::Update,
            (true, false) => Purpose::Refresh,
        };
        // A name that a user has built or loaded stays the user's.
        let engine = match origin {
            Some(Origin::Node) => self.engine.without_ledger(),
            _ => self.engine.clone(),
        };
        let start = Instant::now();
        let pulled = tokio::select! {
            pulled = self.pulls.pull(&engine, &spec.image, auth, purpose) => pulled,
            () = self.wait_until_cancelled(&task.id) => return Err(Outcome::Inspect(task.name(&self.node_id()))),
        };
        let name = image_name::with_tag(&spec.image);
        // An image that was built or loaded here may be in a registry too. If it is not, the pull is refused at
        // once. On an offline host, a short name is the only sign.
        let is_in_no_registry = |error: &EngineError| {
            error.status() == Some(404) || !name.contains('/') && start.elapsed() < REFRESH_IDLE_TIMEOUT
        };
        let may_be_outdated =
            |error: &EngineError| is_from_registry || purpose == Purpose::Update && !is_in_no_registry(error);
        match pulled.as_ref().map_err(AsRef::as_ref) {
            Err(EngineError::Refused { message, .. }) if !present => {
                let err = format!("No such image: {name} ({message})");
                Err(rejected_for(ErrorReason::NoImage, err))
            }
            Err(EngineError::Timeout { seconds, .. }) if !present => Err(Outcome::Retry {
                reason: format!("the pull of {name} made no progress for {seconds} s"),
            }),
            Err(error) if !present => Err(retry(error)),
            Err(error @ EngineError::Unreachable { .. }) if purpose == Purpose::Update => Err(retry(error)),
            Err(error @ EngineError::Timeout { seconds, .. }) if may_be_outdated(error) => Ok(Some(format!(
                "uses the cached image: the pull of {name} made no progress for {seconds} s"
            ))),
            Err(error) if may_be_outdated(error) => Ok(Some(format!(
                "uses the cached image: cannot pull {name} ({error})"
            ))),
            _ => Ok(None),
        }
    }

    fn node_id(&self) -> NodeId {
        self.channels.desired.borrow().node_id.clone()
    }

    /// Builds a built-in image if it is missing. Builds are serialized, because a second build would untag
    /// the first image, which would then never be removed.
    async fn ensure_builtin_image(&self, name: &str) -> Result<(), Outcome> {
        let mut may_exist = self.may_have_builtin_images.lock().await;
        *may_exist = true;
        if self.engine.has_image(name).await.map_err(reject_or_retry)? {
            return Ok(());
        }
        self.engine
            .create_builtin_image(name)
            .await
            .map_err(reject_or_retry)
    }

    /// Removes the built-in images once their last container is gone.
    pub(super) async fn remove_builtin_images(&self) {
        let mut may_exist = self.may_have_builtin_images.lock().await;
        if !*may_exist {
            return;
        }
        let desired = self.channels.desired.borrow().clone();
        let is_needed = |name: &str| {
            let mut tasks = desired.assignments.tasks.values();
            tasks.any(|task| task.spec.container.image == name && !task.should_stop())
        };
        match self.engine.remove_builtin_images(is_needed).await {
            Ok(are_gone) => *may_exist = !are_gone,
            Err(error) => {
                tracing::warn!(error = %chain(&error), "remove the images of skep test network and the gateway")
            }
        }
    }
}
