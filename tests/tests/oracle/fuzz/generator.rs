//! Generates random requests for `fuzz.rs` from the API's schema. Chooses their paths, objects, filters and
//! values, and how many are invalid.

use anyhow::{Context, Result};
use serde_json::{Map, Value, json};

use super::{EXCLUDED_PATHS, Request};
use crate::random::Random;

/// The paths that standalone containers use.
const CONNECTS: &[&str] = &["/networks/{id}/connect", "/networks/{id}/disconnect"];
/// Deeper than this, the schema's objects are left out.
const MAX_DEPTH: usize = 8;
const TEXTS: &[&str] = &[
    "",
    "x",
    "busybox",
    "a b",
    "../..",
    "10.0.0.0/8",
    "-1",
    "node1",
    "true",
    "\u{0}",
    "\u{fffd}ä",
    "node.role==manager",
    "1s",
];

const FILTERS: &[&str] = &[
    r#"{"name":["base"]}"#,
    r#"{"x":["y"]}"#,
    "{",
    "[]",
    r#"{"label":{"a":true}}"#,
    r#"{"desired-state":["x"]}"#,
    r#"{"name":5}"#,
    r#"{"id":[""]}"#,
];

pub struct RequestGenerator<'a> {
    pub random: Random,
    pub schema: &'a Value,
}

impl RequestGenerator<'_> {
    pub fn request(&mut self) -> Result<Request> {
        let paths = self.schema["paths"].as_object().context("no paths")?;
        let paths: Vec<(&String, &Value)> = paths
            .iter()
            .filter(|(path, _)| {
                !EXCLUDED_PATHS.contains(&path.as_str()) && !CONNECTS.contains(&path.as_str())
            })
            .collect();
        let (path, methods) = *self.random.choose(&paths);
        let methods: Vec<(&String, &Value)> = methods.as_object().context("no methods")?.iter().collect();
        let (method, operation) = *self.random.choose(&methods);
        let mut path = path.clone();
        let mut query = Vec::new();
        let mut body = None;
        for parameter in operation["parameters"].as_array().into_iter().flatten() {
            let name = parameter["name"].as_str().unwrap_or("");
            match parameter["in"].as_str() {
                Some("path") => path = path.replace(&format!("{{{name}}}"), &self.reference(&path)),
                Some("query") if name != "follow" && self.random.chance(60) => {
                    query.push(format!("{name}={}", self.query(name)));
                }
                Some("body") => body = self.body(&parameter["schema"]),
                _ => {}
            }
        }
        if !query.is_empty() {
            path = format!("{path}?{}", query.join("&"));
        }
        Ok(Request {
            method: method.to_uppercase(),
            path,
            body,
        })
    }

    /// Returns the value for `{id}`. Nodes are only read, never changed, because a drained node would be
    /// useless.
    fn reference(&mut self, path: &str) -> String {
        let there = if path.starts_with("/nodes") {
            "node1"
        } else {
            "base"
        };
        let one_in = [
            there,
            there,
            "nothing",
            "%00",
            "a%20b",
            "0123456789abcdefghijklmno",
        ];
        (*self.random.choose(&one_in)).to_string()
    }

    fn query(&mut self, name: &str) -> &'static str {
        let choices: &[&'static str] = match name {
            // Old versions only, so that node and swarm keep their specs.
            "version" => &["1", "0", "x", "-1", "99999999999999999999", ""],
            "filters" => FILTERS,
            _ => &["1", "0", "true", "x", "", "-1", "previous", "all", "swarm"],
        };
        choices[self.random.below(choices.len())]
    }

    fn body(&mut self, schema: &Value) -> Option<String> {
        match self.random.below(20) {
            0 => None,
            1 => Some("{".to_string()),
            2 => Some((*self.random.choose(&["null", "[]", "5", "\"x\"", "{}", "true"])).to_string()),
            _ => {
                let value = self.value(schema, 0);
                Some(value.to_string())
            }
        }
    }

    fn value(&mut self, schema: &Value, depth: usize) -> Value {
        if self.random.chance(3) {
            return self.odd();
        }
        if let Some(name) = schema["$ref"].as_str().and_then(|path| path.rsplit('/').next()) {
            let found = &self.schema["definitions"][name];
            return self.value(found, depth);
        }
        if let Some(parts) = schema["allOf"].as_array() {
            let mut all = Map::new();
            for part in parts {
                if let Value::Object(members) = self.value(part, depth) {
                    all.extend(members);
                }
            }
            return Value::Object(all);
        }
        if let Some(choices) = schema["enum"].as_array().filter(|list| !list.is_empty()) {
            return self.random.choose(choices).clone();
        }
        match schema["type"].as_str() {
            Some("string") => self.text(),
            Some("integer") => json!(*self.random.choose(&[
                0_i64,
                1,
                2,
                80,
                8080,
                -1,
                65_536,
                4_194_304,
                1_000_000_000,
                i64::MAX
            ])),
            Some("number") => json!(*self.random.choose(&[0.0, 0.5, 1.0, -1.0, 1e300])),
            Some("boolean") => json!(self.random.chance(50)),
            Some("array") if depth < MAX_DEPTH => {
                let count = self.random.below(3);
                (0..count)
                    .map(|_| self.value(&schema["items"], depth + 1))
                    .collect()
            }
            Some("array") => json!([]),
            _ => self.object(schema, depth),
        }
    }

    fn object(&mut self, schema: &Value, depth: usize) -> Value {
        let mut members = Map::new();
        let chance = if depth < 3 { 60 } else { 25 };
        if depth < MAX_DEPTH {
            for (name, member) in schema["properties"].as_object().into_iter().flatten() {
                if name == "Name" && depth == 0 {
                    members.insert(name.clone(), json!(format!("f{}", self.random.below(100_000))));
                } else if name == "Image" {
                    members.insert(name.clone(), json!("busybox"));
                } else if self.random.chance(chance) {
                    members.insert(name.clone(), self.value(member, depth + 1));
                }
            }
            if schema["additionalProperties"].is_object() && self.random.chance(50) {
                members.insert(
                    "key".to_string(),
                    self.value(&schema["additionalProperties"], depth + 1),
                );
            }
        }
        if self.random.chance(3) {
            members.insert("Unknown".to_string(), self.odd());
        }
        Value::Object(members)
    }

    fn text(&mut self) -> Value {
        if self.random.chance(2) {
            return json!("y".repeat(70));
        }
        json!(*self.random.choose(TEXTS))
    }

    /// A value of any type, most likely the wrong one.
    fn odd(&mut self) -> Value {
        self.random
            .choose(&[
                json!(null),
                json!(5),
                json!("x"),
                json!([]),
                json!({}),
                json!(true),
                json!([null]),
                json!({"x": [1]}),
            ])
            .clone()
    }
}
