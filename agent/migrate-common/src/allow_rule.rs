//! Parses the option `--allow` of a migration.

use std::str::FromStr;

use skep_model::{InvalidValue, allow_list};

/// Who may connect to published ports: the value of `--allow [SERVICE=]NETWORKS`.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct AllowRule {
    /// The service's name. `None` sets the default for all other services.
    pub service: Option<String>,
    /// A valid value of the label `skep.ingress.allow`.
    pub networks: String,
}

impl FromStr for AllowRule {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<AllowRule, InvalidValue> {
        let (service, networks) = match text.split_once('=') {
            Some((service, networks)) => (Some(service.to_string()), networks),
            None => (None, text),
        };
        allow_list::parse(networks)?;
        let networks = networks.to_string();
        Ok(AllowRule { service, networks })
    }
}
