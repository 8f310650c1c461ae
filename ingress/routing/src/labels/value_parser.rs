//! Parses label values (strings, booleans, numbers, lists, durations) as Traefik does (`traefik/paerser`:
//! `parser/element_fill.go`).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::time::Duration;

use skep_model::duration::parse_go;

use crate::label_problem::{LabelError, invalid};

/// Label values by key. The key is the part of the label after the user-chosen name, in lower case, such as
/// `basicauth.users`.
pub type Fields = BTreeMap<String, String>;

/// Reads values and remembers which were read, so that no option of a middleware is ignored silently.
#[derive(Debug)]
pub struct Options<'a> {
    fields: &'a Fields,
    /// The prefix of each option's name, such as `basicauth.`.
    prefix: &'a str,
    read: RefCell<BTreeSet<String>>,
}

impl<'a> Options<'a> {
    pub fn new(fields: &'a Fields, prefix: &'a str) -> Options<'a> {
        Options {
            fields,
            prefix,
            read: RefCell::default(),
        }
    }

    pub fn text(&self, name: &str) -> Option<&'a str> {
        let key = format!("{}{name}", self.prefix);
        let value = self.fields.get(&key).map(String::as_str);
        self.read.borrow_mut().insert(key);
        value
    }

    /// As [`Options::text`], but an empty value counts as absent.
    pub fn non_empty(&self, name: &str) -> Option<&'a str> {
        self.text(name).filter(|text| !text.is_empty())
    }

    /// Returns the value of the label that has no option name, such as `compress=true`.
    pub fn bare_value(&self) -> Option<&'a str> {
        self.fields
            .get(self.prefix.trim_end_matches('.'))
            .map(String::as_str)
    }

    /// # Errors
    /// The option is missing or empty.
    pub fn required(&self, name: &str) -> Result<&'a str, LabelError> {
        self.non_empty(name)
            .ok_or_else(|| invalid!("`{}{name}` is missing", self.prefix))
    }

    /// A boolean option; false if absent.
    pub fn flag(&self, name: &str) -> Result<bool, LabelError> {
        Ok(self.parse(name, flag)?.unwrap_or_default())
    }

    pub fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, LabelError> {
        self.parse(name, |text| {
            text.trim()
                .parse()
                .map_err(|_| invalid!("`{text}` is not a valid number"))
        })
    }

    /// The comma-separated values of an option; empty if absent.
    pub fn list(&self, name: &str) -> Vec<&'a str> {
        self.text(name).map(list).unwrap_or_default()
    }

    /// As [`Options::list`], with owned values.
    pub fn strings(&self, name: &str) -> Vec<String> {
        self.list(name).into_iter().map(str::to_string).collect()
    }

    /// As [`Options::list`], with each value parsed.
    pub fn parse_list<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, LabelError>,
    ) -> Result<Vec<T>, LabelError> {
        self.list(name).into_iter().map(parse).collect()
    }

    pub fn duration(&self, name: &str) -> Result<Option<Duration>, LabelError> {
        self.parse(name, duration)
    }

    /// Returns all options nested under `name`, keyed by the rest of their names.
    pub fn nested(&self, name: &str) -> Vec<(&'a str, &'a str)> {
        let prefix = format!("{}{name}.", self.prefix);
        let range = self
            .fields
            .range(prefix.clone()..)
            .take_while(|(key, _)| key.starts_with(&prefix));
        let mut read = self.read.borrow_mut();
        range
            .map(|(key, value)| {
                read.insert(key.clone());
                (&key[prefix.len()..], value.as_str())
            })
            .collect()
    }

    /// Whether there is any option at or below `name`.
    pub fn has(&self, name: &str) -> bool {
        let prefix = format!("{}{name}", self.prefix);
        let is_inside = |key: &str| key[prefix.len()..].is_empty() || key[prefix.len()..].starts_with('.');
        self.fields
            .range(prefix.clone()..)
            .take_while(|(key, _)| key.starts_with(&prefix))
            .any(|(key, _)| is_inside(key))
    }

    pub fn unread(&self) -> Vec<&'a str> {
        let read = self.read.borrow();
        let keys = self.fields.keys().map(String::as_str);
        keys.filter(|key| !read.contains(*key)).collect()
    }

    /// Parses an option if it is present. An error names the option.
    fn parse<T>(&self, name: &str, read: fn(&str) -> Result<T, LabelError>) -> Result<Option<T>, LabelError> {
        let value = self.text(name).map(read).transpose();
        value.map_err(|error| invalid!("`{}{name}`: {error}", self.prefix))
    }
}

/// Accepts the same words as Go's `strconv.ParseBool`.
pub fn flag(text: &str) -> Result<bool, LabelError> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(invalid!("`{text}` must be `true` or `false`")),
    }
}

pub fn list(text: &str) -> Vec<&str> {
    text.split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .collect()
}

pub fn parse_port(text: &str) -> Result<u16, LabelError> {
    let port = text.parse().ok().filter(|port| *port != 0);
    port.ok_or_else(|| invalid!("`{text}` is not a port"))
}

/// Reads a number of seconds such as `90`, or a Go duration such as `1m30s`.
fn duration(text: &str) -> Result<Duration, LabelError> {
    if let Ok(seconds) = text.parse() {
        return Ok(Duration::from_secs(seconds));
    }
    let nanos = parse_go(text).ok_or_else(|| invalid!("`{text}` is not a duration such as 30s or 1m30s"))?;
    Ok(Duration::from_nanos(nanos.unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_durations() {
        let millis = |text| duration(text).map(|duration| duration.as_millis()).ok();
        assert_eq!(millis("10"), Some(10_000));
        assert_eq!(millis("1m30s"), Some(90_000));
        assert_eq!(millis("1.5h"), Some(5_400_000));
        assert_eq!(millis("100ms"), Some(100));
        for wrong in ["", "5 s", "-1s", "1d", "s", "1s2"] {
            assert_eq!(millis(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn options_are_found_below_their_prefix() {
        let fields = Fields::from(
            [("a.x", "1"), ("a.y.k", "v"), ("a.yy", "2")]
                .map(|(key, value)| (key.to_string(), value.to_string())),
        );
        let options = Options::new(&fields, "a.");
        assert_eq!(options.nested("y"), [("k", "v")]);
        assert!(options.has("x") && options.has("y") && !options.has("k"));
        assert_eq!(options.unread(), ["a.x", "a.yy"]);
        assert_eq!(options.number::<u8>("x"), Ok(Some(1)));
        assert_eq!(
            options.flag("yy").unwrap_err().to_string(),
            "`a.yy`: `2` must be `true` or `false`"
        );
        assert_eq!(options.required("z").unwrap_err().to_string(), "`a.z` is missing");
    }
}
