//! Translates the label `skep.devices` into the Engine's device mappings and CDI requests.

use bollard::models::{DeviceMapping, DeviceRequest};
use skep_model::device_label::Device;
use skep_model::{ContainerSpec, device_label};

use super::context::{CreateError, NodeContext};

/// The API version of Engine 25, the first with a CDI driver.
const CDI_SINCE: usize = 44;

/// The devices of one container.
#[derive(Default)]
pub struct Devices {
    pub mappings: Option<Vec<DeviceMapping>>,
    pub requests: Option<Vec<DeviceRequest>>,
}

/// Returns the devices that the device label in `spec` requests. The image's labels are not read, so an image
/// cannot grant itself a device.
pub fn devices(spec: &ContainerSpec, context: &NodeContext) -> Result<Devices, CreateError> {
    let Some(text) = spec.labels.get(device_label::LABEL) else {
        return Ok(Devices::default());
    };
    let mut mappings = Vec::new();
    let mut cdi_names = Vec::new();
    for device in device_label::parse(text).map_err(CreateError::Device)? {
        match device {
            Device::Path {
                host,
                container,
                permissions,
            } => mappings.push(DeviceMapping {
                path_on_host: Some(host.to_string()),
                path_in_container: Some(container.to_string()),
                cgroup_permissions: Some(permissions.to_string()),
            }),
            Device::Cdi(_) if context.api_minor < CDI_SINCE => {
                return Err(CreateError::EngineTooOld {
                    option: "a CDI device",
                    since: CDI_SINCE,
                    have: context.api_minor,
                });
            }
            Device::Cdi(name) => cdi_names.push(name.to_string()),
        }
    }
    let request = (!cdi_names.is_empty()).then(|| DeviceRequest {
        driver: Some("cdi".to_string()),
        device_ids: Some(cdi_names),
        ..DeviceRequest::default()
    });
    Ok(Devices {
        mappings: (!mappings.is_empty()).then_some(mappings),
        requests: request.map(|request| vec![request]),
    })
}
