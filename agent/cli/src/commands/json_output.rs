//! Gives the JSON of all commands the same shape: times are in RFC 3339, and a feature's status has the field
//! `on`. The agent's responses use the units of the stored state instead.

use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Map, Value};
use skep_model::SECOND;

/// How a response writes its times.
#[derive(Clone, Copy)]
pub enum TimeFormat {
    /// Numbers in the fields `at` and `*_at`.
    UnixSeconds,
    /// Numbers in the fields `at` and `*_at`.
    UnixNanoseconds,
    /// Strings such as `2026-12-31 03:00:00 +01:00`, in any field.
    Local,
}

impl TimeFormat {
    /// Returns the time in RFC 3339, or `None` if the field is not a time.
    fn convert(self, key: &str, value: &Value) -> Option<String> {
        let unit = match self {
            Self::UnixSeconds => SECOND,
            Self::UnixNanoseconds => 1,
            Self::Local => {
                let text = value.as_str()?.replacen(' ', "T", 1).replace(' ', "");
                return text.parse::<Timestamp>().is_ok().then_some(text);
            }
        };
        let count = value.as_i64().filter(|_| key == "at" || key.ends_with("_at"))?;
        let time = Timestamp::from_nanosecond(i128::from(count) * i128::from(unit)).ok()?;
        Some(time.to_string())
    }

    fn convert_all(self, value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(|item| self.convert_all(item)),
            Value::Object(fields) => {
                for (key, field) in fields {
                    match self.convert(key, field) {
                        Some(time) => *field = time.into(),
                        None => self.convert_all(field),
                    }
                }
            }
            _ => {}
        }
    }
}

/// Returns the response with its times in RFC 3339. Many readers of JSON would round a number of nanoseconds.
pub fn with_rfc3339(response: &impl Serialize, format: TimeFormat) -> anyhow::Result<Value> {
    let mut value = serde_json::to_value(response)?;
    format.convert_all(&mut value);
    Ok(value)
}

/// Returns the status of a feature with the field `on`. A missing status becomes an object.
pub fn feature_status(status: &impl Serialize, is_on: bool) -> anyhow::Result<Value> {
    let mut fields = to_fields(status)?;
    fields.insert("on".to_string(), is_on.into());
    Ok(fields.into())
}

/// Like [`feature_status`], for a status that has another name for `on`.
pub fn feature_status_from(status: &impl Serialize, field: &str) -> anyhow::Result<Value> {
    let mut fields = to_fields(status)?;
    let is_on = fields.remove(field) == Some(Value::Bool(true));
    feature_status(&fields, is_on)
}

fn to_fields(status: &impl Serialize) -> anyhow::Result<Map<String, Value>> {
    let fields: Option<Map<String, Value>> = serde_json::from_value(serde_json::to_value(status)?)?;
    Ok(fields.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn converts_times_at_any_depth_and_nothing_else() {
        let response =
            |at: Value| json!([{"at": at, "times": {"newest_at": at, "oldest_at": null}, "flat": 7}]);
        for (format, at, expected) in [
            (
                TimeFormat::UnixSeconds,
                json!(1_798_663_564),
                "2026-12-30T20:46:04Z",
            ),
            (
                TimeFormat::UnixNanoseconds,
                json!(1_798_663_564_289_186_889_i64),
                "2026-12-30T20:46:04.289186889Z",
            ),
            (
                TimeFormat::Local,
                json!("2026-12-31 03:00:00 +01:00"),
                "2026-12-31T03:00:00+01:00",
            ),
        ] {
            assert_eq!(
                with_rfc3339(&response(at), format).unwrap(),
                response(json!(expected))
            );
        }
        let texts = json!({"schedule": "0 3 * * *", "text": "it ran too long"});
        assert_eq!(with_rfc3339(&texts, TimeFormat::Local).unwrap(), texts);
    }

    #[test]
    fn a_feature_always_has_the_field_on() {
        assert_eq!(feature_status(&Value::Null, false).unwrap(), json!({"on": false}));
        let status = json!({"always": true, "unencrypted": []});
        assert_eq!(
            feature_status_from(&status, "always").unwrap(),
            json!({"on": true, "unencrypted": []})
        );
    }
}
