//! Changes single settings in the text of `daemon.json`. All others keep their order and their text. A key
//! may appear twice, because dockerd merges two objects with the same key.

use std::fmt;

use anyhow::Context;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;

#[derive(Default)]
pub struct Settings(Vec<(String, Box<RawValue>)>);

impl Settings {
    pub fn parse(text: &str) -> anyhow::Result<Settings> {
        if text.trim().is_empty() {
            return Ok(Settings::default());
        }
        // dockerd accepts `null`.
        let settings: Option<Settings> = serde_json::from_str(text).context("it is not a JSON object")?;
        Ok(settings.unwrap_or_default())
    }

    /// Returns the key's last value. That is the one in force, unless the values are objects.
    pub fn get(&self, key: &str) -> anyhow::Result<Option<Value>> {
        let last = self.0.iter().rfind(|(name, _)| name == key);
        Ok(last
            .map(|(_, value)| serde_json::from_str(value.get()))
            .transpose()?)
    }

    /// Replaces the key's last value, or adds the key.
    pub fn set(&mut self, key: &str, value: &Value) -> anyhow::Result<()> {
        // An array gets a line for each element, as in Docker's examples.
        let value = RawValue::from_string(format!("{value:#}").replace('\n', "\n  "))?;
        match self.0.iter_mut().rfind(|(name, _)| name == key) {
            Some((_, last)) => *last = value,
            None => self.0.push((key.to_string(), value)),
        }
        Ok(())
    }

    pub fn remove(&mut self, key: &str) {
        self.0.retain(|(name, _)| name != key);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn render(&self) -> String {
        let lines = self
            .0
            .iter()
            .map(|(name, value)| format!("  {}: {value}", Value::from(name.as_str())));
        format!("{{\n{}\n}}\n", lines.collect::<Vec<_>>().join(",\n"))
    }
}

impl<'de> Deserialize<'de> for Settings {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Settings, D::Error> {
        deserializer.deserialize_map(Settings::default())
    }
}

impl<'de> Visitor<'de> for Settings {
    type Value = Settings;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Settings, A::Error> {
        while let Some(entry) = map.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn null_has_no_settings() {
        assert!(Settings::parse("null\n").unwrap().is_empty());
    }

    #[test]
    fn an_array_that_is_set_back_has_its_usual_layout() {
        let text = "{\n  \"hosts\": [\n    \"fd://\",\n    \"a\\nb\"\n  ]\n}\n";
        let mut settings = Settings::parse(text).unwrap();
        settings.set("hosts", &json!(["fd://", "a\nb"])).unwrap();
        assert_eq!(settings.render(), text);
    }

    #[test]
    fn a_change_keeps_repeated_keys_and_the_text_of_values() {
        let text = r#"{
  "log-opts": {"max-size": "10m"},
  "debug": false,
  "default-ulimits": {
    "memlock": {"Hard": 18446744073709551616},
    "memlock": {"Soft": 1}
  },
  "log-opts": {"max-file": "3"},
  "debug": true
}
"#;
        let mut settings = Settings::parse(text).unwrap();
        assert_eq!(settings.get("debug").unwrap(), Some(json!(true)));
        settings.set("live-restore", &json!(true)).unwrap();
        assert_eq!(
            settings.render(),
            text.replace("true\n", "true,\n  \"live-restore\": true\n")
        );
        settings.remove("live-restore");
        assert_eq!(settings.render(), text);
        settings.set("debug", &json!(false)).unwrap();
        assert_eq!(settings.render(), text.replace("true", "false"));
    }
}
