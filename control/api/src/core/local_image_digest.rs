//! Computes the digest that identifies a local image, which is an image that is in no registry.
//!
//! The image id is not suitable: it differs between Docker's two image stores, and BuildKit changes it with
//! every build. The digest covers the platform, the digests of the layers, and the settings that containers
//! inherit.

use ring::digest::{SHA256, digest};
use serde_json::{Map, Value, json};

/// The settings that every Engine reports in the same way. `ExposedPorts`, `Volumes` and `Healthcheck` are
/// normalized separately.
const SETTINGS: [&str; 8] = [
    "Cmd",
    "Entrypoint",
    "Env",
    "Labels",
    "Shell",
    "StopSignal",
    "User",
    "WorkingDir",
];
const HEALTH_SETTINGS: [&str; 5] = ["Interval", "Retries", "StartPeriod", "Test", "Timeout"];

/// An OCI image configuration with only the fields that the digest covers.
pub struct ImageConfig(Value);

impl ImageConfig {
    /// Reads the response to `GET /images/NAME/json`.
    pub fn from_inspect(image: &Value) -> ImageConfig {
        ImageConfig::new(
            &image["Architecture"],
            &image["Os"],
            &image["Config"],
            &image["RootFS"]["Layers"],
        )
    }

    /// Reads the configuration file of an image archive.
    pub fn from_file(file: &Value) -> ImageConfig {
        ImageConfig::new(
            &file["architecture"],
            &file["os"],
            &file["config"],
            &file["rootfs"]["diff_ids"],
        )
    }

    fn new(architecture: &Value, os: &Value, config: &Value, layers: &Value) -> ImageConfig {
        let mut settings = select(config, &SETTINGS);
        let health = select(&config["Healthcheck"], &HEALTH_SETTINGS);
        settings.insert("Healthcheck".to_string(), health.into());
        for set in ["ExposedPorts", "Volumes"] {
            let keys = config[set].as_object().into_iter().flat_map(Map::keys);
            settings.insert(
                set.to_string(),
                keys.map(|key| (key.clone(), json!({}))).collect(),
            );
        }
        settings.retain(|_, value| !is_empty(value));
        let mut config = json!({
            "architecture": architecture,
            "os": os,
            "config": settings,
            "rootfs": {"type": "layers", "diff_ids": layers.as_array().cloned().unwrap_or_default()},
        });
        config.sort_all_objects();
        ImageConfig(config)
    }

    /// The SHA-256 digest in hexadecimal.
    pub fn digest(&self) -> String {
        let hash = digest(&SHA256, self.0.to_string().as_bytes());
        hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Returns the configuration file for `docker load`. The harmless fields `created`, `variant` and the
    /// health check's `StartInterval` are copied from `original` without verification. The digest cannot
    /// cover these fields: they either change with every build, or are not reported by old Engines.
    pub fn into_file(self, original: &Value) -> Value {
        let mut file = self.0;
        for (key, value) in select(original, &["created", "variant"]) {
            file[key] = value;
        }
        if let Some(interval) = original["config"]["Healthcheck"]["StartInterval"].as_u64() {
            file["config"]["Healthcheck"]["StartInterval"] = interval.into();
        }
        file
    }
}

fn select(object: &Value, keys: &[&str]) -> Map<String, Value> {
    let keys = keys.iter().filter(|key| !is_empty(&object[**key]));
    keys.map(|key| (key.to_string(), object[*key].clone())).collect()
}

/// Whether Go's `omitempty` leaves the value out.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_covers_only_container_settings() {
        let inspected = json!({
            "Architecture": "amd64", "Os": "linux", "Created": "today", "RootFS": {"Layers": ["sha256:1"]},
            "Config": {"Hostname": "", "Image": "parent", "User": "", "Labels": null, "Cmd": ["sh"],
                "ExposedPorts": {"80/tcp": {}}, "Healthcheck": {"Test": ["NONE"], "Retries": 0}},
        });
        let file = json!({
            "architecture": "amd64", "os": "linux", "created": "yesterday", "rootfs": {"diff_ids": ["sha256:1"]},
            "config": {"Cmd": ["sh"], "ExposedPorts": {"80/tcp": null}, "Healthcheck": {"Test": ["NONE"]}},
        });
        let expected = ImageConfig::from_inspect(&inspected).digest();
        assert_eq!(ImageConfig::from_file(&file).digest(), expected);
        for path in [
            "/architecture",
            "/rootfs/diff_ids/0",
            "/config/Cmd/0",
            "/config/Healthcheck/Test/0",
        ] {
            let mut changed = file.clone();
            *changed.pointer_mut(path).unwrap() = json!("other");
            assert_ne!(ImageConfig::from_file(&changed).digest(), expected, "{path}");
        }
    }
}
