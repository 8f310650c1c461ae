//! Clients that create, scale, update and remove services. Some updates fail and roll back while somebody
//! edits the service.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use serde_json::{Value, json};
use skep_orchestrator::state::ClusterState;
use tokio::time::sleep;

use crate::engine::BROKEN;
use crate::world::World;

const SECOND: u64 = 1_000_000_000;
const MAX_SERVICES: usize = 4;

pub struct Services {
    secret_id: Value,
    numbers: AtomicU64,
    /// The names that were acknowledged as created, unless somebody has tried to remove them.
    created: Mutex<BTreeSet<String>>,
    /// The names that were acknowledged as removed.
    removed: Mutex<BTreeSet<String>>,
}

impl Services {
    /// Makes a network, a secret and the first services.
    pub async fn start(world: &World) -> Arc<Services> {
        let network = json!({"Name": "app", "Driver": "overlay"});
        world.call(0, "POST /networks/create", &network).await.unwrap();
        let secret = json!({"Name": "password", "Data": "eA=="});
        let services = Arc::new(Services {
            secret_id: world.call(0, "POST /secrets/create", &secret).await.unwrap()["ID"].clone(),
            numbers: AtomicU64::default(),
            created: Mutex::default(),
            removed: Mutex::default(),
        });
        for _ in 0..2 {
            services.create(world).await;
        }
        assert_eq!(services.created.lock().len(), 2, "the first services are refused");
        services
    }

    fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    fn new_image(&self, name: &str) -> Value {
        json!(format!("{name}@sha256:{:064x}", self.number()))
    }

    /// Makes one random change.
    pub async fn change(self: Arc<Self>, world: Arc<World>) {
        let names = Vec::from_iter(self.created.lock().iter().cloned());
        let Some(name) = world.pick(&names) else {
            return self.create(&world).await;
        };
        match world.below(6) {
            0 if names.len() < MAX_SERVICES => self.create(&world).await,
            0 | 1 if names.len() > 1 => self.remove(&world, name).await,
            2 => self.deploy(&world, &name, "app").await,
            3 | 4 => {
                self.deploy(&world, &name, BROKEN).await;
                edit(&world, &name, 6000, |spec| {
                    spec["Labels"]["edit"] = json!(self.number().to_string())
                })
                .await;
            }
            _ => edit(&world, &name, 1, |spec| scale(spec, world.below(5))).await,
        }
    }

    async fn create(&self, world: &World) {
        self.try_create(world, "app").await;
    }

    /// Creates a service with a published port, whose tasks all crash. Returns its name.
    pub async fn create_broken(&self, world: &World) -> String {
        loop {
            if let Some(name) = self.try_create(world, BROKEN).await {
                return name;
            }
            sleep(world.millis(100..500)).await;
        }
    }

    /// Returns the service's name if its creation was acknowledged.
    async fn try_create(&self, world: &World, image: &str) -> Option<String> {
        let name = format!("service{}", self.number());
        let mode = match world.one_in(5) {
            true => json!({"Global": {}}),
            false => json!({"Replicated": {"Replicas": 1 + world.below(3)}}),
        };
        let mut spec = json!({
            "Name": name,
            "Mode": mode,
            "TaskTemplate": {
                "ContainerSpec": {"Image": self.new_image(image)},
                "RestartPolicy": {"Condition": "any", "Delay": 2 * SECOND},
                "Networks": [{"Target": "app"}],
            },
            "UpdateConfig": {"Parallelism": 1, "FailureAction": "rollback", "Monitor": 2 * SECOND},
        });
        if image == BROKEN || world.one_in(2) {
            spec["EndpointSpec"] = json!({"Ports": [{"TargetPort": 80}]});
        }
        if world.one_in(2) {
            let file = json!({"Name": "password", "UID": "0", "GID": "0", "Mode": 0o400});
            let secret = json!({"SecretID": self.secret_id, "SecretName": "password", "File": file});
            spec["TaskTemplate"]["ContainerSpec"]["Secrets"] = json!([secret]);
        }
        if let Err(failure) = world.call_any_manager("POST /services/create", &spec).await {
            assert!(
                !failure.mentions("conflicts"),
                "the creation of {name} was applied twice"
            );
            return None;
        }
        self.created.lock().insert(name.clone());
        Some(name)
    }

    async fn remove(&self, world: &World, name: String) {
        self.created.lock().remove(&name);
        if world
            .call_any_manager(&format!("DELETE /services/{name}"), &Value::Null)
            .await
            .is_ok()
        {
            self.removed.lock().insert(name);
        }
    }

    /// Gives a service a new image with that name.
    pub async fn deploy(&self, world: &World, name: &str, image: &str) {
        let image = self.new_image(image);
        edit(world, name, 1, |spec| {
            spec["TaskTemplate"]["ContainerSpec"]["Image"] = image
        })
        .await;
    }

    /// Panics if the state lacks an acknowledged creation or removal.
    pub fn check(&self, state: &ClusterState) {
        for name in &*self.created.lock() {
            assert!(
                state.service_named(name).is_some(),
                "the creation of {name} is lost"
            );
        }
        for name in &*self.removed.lock() {
            assert!(
                state.service_named(name).is_none(),
                "the removal of {name} is lost"
            );
        }
    }
}

fn scale(spec: &mut Value, replicas: usize) {
    if let Some(mode) = spec["Mode"].get_mut("Replicated") {
        mode["Replicas"] = json!(replicas);
    }
}

/// Reads a service, thinks for less than `thinking_ms`, and saves the changed spec. The change may fail.
async fn edit(world: &World, name: &str, thinking_ms: u64, change: impl FnOnce(&mut Value)) {
    let path = format!("/services/{name}");
    let Some(mut service) = world.read(&path).await else {
        return;
    };
    sleep(world.millis(0..thinking_ms)).await;
    change(&mut service["Spec"]);
    let saved = world.save(&path, &service).await;
    tracing::info!(name, image = %service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"], ?saved, "edited a service");
}
