//! The scalar values in the output of `docker compose config`. Versions of Compose differ in whether they
//! quote numbers.

use anyhow::anyhow;
use serde::{Deserialize, Serialize};
use skep_model::{Nanos, duration};

#[derive(Deserialize)]
#[serde(untagged)]
enum Scalar {
    Number(f64),
    Text(String),
}

/// A number of bytes, CPUs or devices.
#[derive(Clone, Copy, Default, Deserialize, Serialize)]
#[serde(try_from = "Scalar")]
pub struct Number(f64);

impl Number {
    pub fn integer(self) -> i64 {
        self.0 as i64
    }

    pub fn billionths(self) -> i64 {
        (self.0 * 1e9).round() as i64
    }
}

impl TryFrom<Scalar> for Number {
    type Error = anyhow::Error;

    fn try_from(scalar: Scalar) -> anyhow::Result<Self> {
        match scalar {
            Scalar::Number(number) => Ok(Self(number)),
            Scalar::Text(text) => text
                .parse()
                .map(Self)
                .map_err(|_| anyhow!("invalid number {text}")),
        }
    }
}

/// Permission bits. A quoted mode is octal.
#[derive(Clone, Copy, Default, Deserialize, Serialize)]
#[serde(try_from = "Scalar")]
pub struct FileMode(pub u32);

impl TryFrom<Scalar> for FileMode {
    type Error = anyhow::Error;

    fn try_from(scalar: Scalar) -> anyhow::Result<Self> {
        match scalar {
            Scalar::Number(number) => Ok(Self(number as u32)),
            Scalar::Text(text) => u32::from_str_radix(&text, 8)
                .map(Self)
                .map_err(|_| anyhow!("invalid mode {text}")),
        }
    }
}

/// A duration in Go's format.
#[derive(Clone, Copy, Default, Deserialize, Serialize)]
#[serde(try_from = "String")]
pub struct Duration(pub Nanos);

impl TryFrom<String> for Duration {
    type Error = anyhow::Error;

    fn try_from(text: String) -> anyhow::Result<Self> {
        let nanos = duration::parse_go(&text).map(Self);
        nanos.ok_or_else(|| anyhow!("invalid duration {text}"))
    }
}
