//! Reads Docker Swarm's secrets and configs, and the small protobuf messages that several kinds of objects
//! share.

use skep_model::*;

use crate::core::protobuf::Message;

/// Reads an object's timestamps. Its version is dropped, because it is only meaningful in the old Raft log.
pub fn meta(object: &mut Message) -> Meta {
    object.message(2, "Meta", |meta| {
        meta.skip(&[1]);
        Meta {
            version: 0,
            created_at: meta.nanos(2).unwrap_or_default(),
            updated_at: meta.nanos(3).unwrap_or_default(),
        }
    })
}

/// Reads the name and the labels of a spec.
pub fn annotations(spec: &mut Message) -> (String, Labels) {
    spec.message(1, "Annotations", |both| (both.string(1), both.labels(2)))
}

pub fn driver(driver: &mut Message) -> Driver {
    Driver {
        name: driver.string(1),
        options: driver.labels(2),
    }
}

pub fn platform(platform: &mut Message) -> Platform {
    Platform {
        architecture: platform.string(1),
        os: platform.string(2),
    }
}

pub fn resources(resources: &mut Message) -> Resources {
    Resources {
        nano_cpus: resources.int64(1),
        memory: resources.int64(2),
        generic: resources.list(3, "GenericResources", generic),
    }
}

fn generic(resource: &mut Message) -> GenericResource {
    let named = resource.optional(1, "Named", |named| GenericResource {
        kind: named.string(1),
        name: Some(named.string(2)),
        amount: 0,
    });
    named.unwrap_or_else(|| {
        resource.message(2, "Discrete", |discrete| GenericResource {
            kind: discrete.string(1),
            name: None,
            amount: discrete.int64(2),
        })
    })
}

pub fn secret(secret: &mut Message) -> (SecretOrConfigKind, SecretOrConfig) {
    (SecretOrConfigKind::Secret, payload(secret))
}

pub fn config(config: &mut Message) -> (SecretOrConfigKind, SecretOrConfig) {
    (SecretOrConfigKind::Config, payload(config))
}

fn payload(payload: &mut Message) -> SecretOrConfig {
    SecretOrConfig {
        id: payload.string(1).into(),
        meta: meta(payload),
        spec: payload.message(3, "Spec", |spec| {
            let (name, labels) = annotations(spec);
            spec.mark_unsupported_if_set(4, "secret drivers");
            SecretOrConfigSpec {
                name,
                labels,
                data: spec.bytes(2).to_vec().into(),
                templating: spec.optional(3, "Templating", driver),
            }
        }),
        ..SecretOrConfig::default()
    }
}
