//! Parses the container label `skep.devices`, which gives tasks access to devices and GPUs. Each entry has
//! the syntax of `docker run --device`. The label is on the container instead of the service, so that
//! changing it replaces the tasks.

use crate::{InvalidValue, ServiceSpec, UpdateOrder, invalid};

pub const LABEL: &str = "skep.devices";

/// Read, write and `mknod`.
const ALL_PERMISSIONS: &str = "rwm";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Device<'a> {
    /// A device file of the node, or a directory of device files.
    Path {
        host: &'a str,
        container: &'a str,
        permissions: &'a str,
    },
    /// A qualified name of the Container Device Interface, such as `nvidia.com/gpu=all`.
    Cdi(&'a str),
}

/// Parses entries that are separated by commas.
///
/// # Errors
/// An entry is invalid. The message names it.
pub fn parse(text: &str) -> Result<Vec<Device<'_>>, InvalidValue> {
    let devices = text.split(',').map(str::trim).map(|entry| {
        parse_entry(entry).ok_or_else(|| {
            invalid!("'{entry}' is not a device: expected /HOST[:/CONTAINER][:rwm], or a CDI name such as nvidia.com/gpu=all")
        })
    });
    devices.collect()
}

fn parse_entry(entry: &str) -> Option<Device<'_>> {
    if is_cdi_name(entry) {
        return Some(Device::Cdi(entry));
    }
    let (host, container, permissions) = match entry.split(':').collect::<Vec<_>>()[..] {
        [host] => (host, host, ALL_PERMISSIONS),
        [host, permissions] if are_permissions(permissions) => (host, host, permissions),
        [host, container] => (host, container, ALL_PERMISSIONS),
        [host, container, permissions] if are_permissions(permissions) => (host, container, permissions),
        _ => return None,
    };
    (host.starts_with('/') && container.starts_with('/')).then_some(Device::Path {
        host,
        container,
        permissions,
    })
}

fn are_permissions(text: &str) -> bool {
    let distinct = ALL_PERMISSIONS.chars().filter(|letter| text.contains(*letter));
    !text.is_empty() && distinct.count() == text.len()
}

/// Whether the text has the form `VENDOR/CLASS=NAME` (cncf-tags/container-device-interface SPEC.md).
fn is_cdi_name(text: &str) -> bool {
    let is_word = |word: &str, symbols: &str| {
        word.starts_with(|c: char| c.is_ascii_alphanumeric())
            && word
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || symbols.contains(c))
    };
    let Some((vendor, rest)) = text.split_once('/') else {
        return false;
    };
    rest.split_once('=')
        .is_some_and(|(class, name)| is_word(vendor, "-_.") && is_word(class, "-_.") && is_word(name, "-_.:"))
}

/// Warns if a `start-first` update would let the old and the new task use a device at the same time. This is
/// not an error, because many devices can be shared.
pub fn warning(spec: &ServiceSpec) -> Option<String> {
    spec.update
        .filter(|update| update.order() == UpdateOrder::StartFirst)?;
    let devices = parse(spec.task.container.labels.get(LABEL)?).ok()?;
    devices.into_iter().find_map(|device| match device {
        Device::Path { host, .. } => Some(format!(
            "with start-first, the old and the new task use {host} at the same time: choose stop-first if the device cannot be shared"
        )),
        Device::Cdi(_) => None,
    })
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::UpdateConfig;

    #[test]
    fn entries_have_the_syntax_of_docker_run() {
        let path = |host, container, permissions| Device::Path {
            host,
            container,
            permissions,
        };
        assert_eq!(
            parse("/dev/a, /dev/a:r,/dev/a:/b,/dev/a:/b:wr,nvidia.com/gpu=1:0").unwrap(),
            [
                path("/dev/a", "/dev/a", "rwm"),
                path("/dev/a", "/dev/a", "r"),
                path("/dev/a", "/b", "rwm"),
                path("/dev/a", "/b", "wr"),
                Device::Cdi("nvidia.com/gpu=1:0"),
            ]
        );
        for entry in [
            "",
            "dev/a",
            "/a:b",
            "/a:/b:x",
            "/a:/b:rr",
            "/a:/b:r:w",
            "gpu=all",
            "a/gpu=",
        ] {
            let error = parse(&format!("/dev/null,{entry}")).unwrap_err().to_string();
            assert!(error.starts_with(&format!("'{entry}' is not")), "{error}");
        }
    }

    #[test]
    fn start_first_with_a_device_file_gets_a_warning() {
        let warns = |devices: &str, order: UpdateOrder| {
            let mut spec = ServiceSpec {
                update: Some(UpdateConfig {
                    order: order.into(),
                    ..UpdateConfig::default()
                }),
                ..ServiceSpec::default()
            };
            spec.task.container.labels.insert(LABEL.into(), devices.into());
            warning(&spec).is_some()
        };
        assert!(warns("/dev/ttyUSB0", UpdateOrder::StartFirst));
        assert!(!warns("/dev/ttyUSB0", UpdateOrder::StopFirst));
        assert!(!warns("nvidia.com/gpu=all", UpdateOrder::StartFirst));
    }
}
