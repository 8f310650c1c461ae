//! Middlewares that rewrite a request's path: `addprefix`, `stripprefix`, `stripprefixregex`, `replacepath`
//! and `replacepathregex`.

use std::sync::Arc;

use http::{HeaderName, HeaderValue};
use regex::Regex;

use super::context::{Flow, Middleware, RequestContext};
use crate::label_problem::LabelError;
use crate::labels::Options;
use crate::request::HeaderEdit;
use crate::{go_regex, path};

const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
const REPLACED_PATH: HeaderName = HeaderName::from_static("x-replaced-path");

#[derive(Debug)]
struct AddPrefix(String);

#[derive(Debug)]
struct StripPrefix(Vec<String>);

#[derive(Debug)]
struct StripPrefixRegex(Vec<Regex>);

#[derive(Debug)]
struct ReplacePath(String);

#[derive(Debug)]
struct ReplacePathRegex {
    regex: Regex,
    replacement: String,
}

pub fn add_prefix(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    Ok(Arc::new(AddPrefix(options.required("prefix")?.to_string())))
}

pub fn strip_prefix(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    Ok(Arc::new(StripPrefix(options.strings("prefixes"))))
}

pub fn strip_prefix_regex(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    let regexes = options.parse_list("regex", |text| go_regex::compile(text, false))?;
    Ok(Arc::new(StripPrefixRegex(regexes)))
}

pub fn replace_path(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    Ok(Arc::new(ReplacePath(options.required("path")?.to_string())))
}

pub fn replace_path_regex(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    Ok(Arc::new(ReplacePathRegex {
        regex: go_regex::compile(options.required("regex")?, false)?,
        replacement: options.text("replacement").unwrap_or_default().to_string(),
    }))
}

impl Middleware for AddPrefix {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        let path = format!("{}{}", self.0, context.path_and_query().path());
        context.set_path(&path)
    }
}

impl Middleware for StripPrefix {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        strip(context, self.0.iter().map(String::as_str))
    }
}

impl Middleware for StripPrefixRegex {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        let decoded = path::decode(context.path_and_query().path(), |_| false).into_owned();
        let matches = self.0.iter().filter_map(|regex| regex.find(&decoded));
        let prefixes = matches.filter(|matched| matched.start() == 0 && !matched.is_empty());
        strip(context, prefixes.map(|matched| matched.as_str()))
    }
}

/// Strips the first of `prefixes` that the path starts with.
fn strip<'a>(context: &mut RequestContext<'_>, mut prefixes: impl Iterator<Item = &'a str>) -> Flow {
    let path = context.path_and_query().path();
    let found = prefixes.find_map(|prefix| Some((prefix, path::strip_prefix(path, prefix)?.to_string())));
    let Some((prefix, rest)) = found else {
        return Flow::Next;
    };
    add_header(context, FORWARDED_PREFIX, prefix);
    context.set_checked_path(&rest)
}

impl Middleware for ReplacePath {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        let old = context.path_and_query().path().to_string();
        add_header(context, REPLACED_PATH, &old);
        context.set_path(&self.0)
    }
}

impl Middleware for ReplacePathRegex {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        let old = context.path_and_query().path().to_string();
        if !self.regex.is_match(&old) {
            return Flow::Next;
        }
        add_header(context, REPLACED_PATH, &old);
        let new = self.regex.replace_all(&old, self.replacement.as_str());
        // As in Traefik, a `?` in the new path does not start a query, so encode it.
        context.set_checked_path(&new.replace('?', "%3F"))
    }
}

fn add_header(context: &mut RequestContext<'_>, name: HeaderName, value: &str) {
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
        context.edit(HeaderEdit::Add(name, value));
    }
}
