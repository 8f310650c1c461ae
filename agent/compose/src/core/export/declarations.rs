//! The sections `networks`, `volumes`, `secrets` and `configs` of a stack file, which declare what the
//! services refer to.

use std::collections::BTreeSet;
use std::convert::identity;
use std::net::IpAddr;

use serde_json::{Value, json};
use skep_model::{STACK_LABEL, VNI_OPTION, predefined_name};

use super::values::{Setting, array_mut, put, remaining, take, take_key, text, translate, unless_zero};

const NETWORK: &[Setting] = &[
    ("/Driver", "driver", identity),
    ("/Options", "driver_opts", identity),
    ("/Labels", "labels", identity),
    ("/Internal", "internal", unless_zero),
    ("/Attachable", "attachable", unless_zero),
];
/// The network fields that the API reports as state, and that the user did not set.
const NETWORK_STATE: [&str; 7] = [
    "/Name",
    "/Id",
    "/Created",
    "/Scope",
    "/EnableIPv4",
    "/IPAM/Driver",
    "/Containers",
];

const VOLUME: &[Setting] = &[
    ("/Labels", "labels", identity),
    ("/DriverConfig/Name", "driver", identity),
    ("/DriverConfig/Options", "driver_opts", identity),
];

pub struct Declarations<'a> {
    stack: &'a str,
    networks: &'a [Value],
    sections: Value,
    notes: BTreeSet<String>,
}

impl<'a> Declarations<'a> {
    pub fn new(stack: &'a str, networks: &'a [Value]) -> Self {
        Declarations {
            stack,
            networks,
            sections: json!({}),
            notes: BTreeSet::new(),
        }
    }

    /// Returns the sections, and notes on the settings that they cannot express.
    pub fn finish(self) -> (Value, BTreeSet<String>) {
        (self.sections, self.notes)
    }

    /// The name without the stack's prefix, if the name has that prefix.
    pub fn unscoped<'n>(&self, name: &'n str) -> Option<&'n str> {
        let rest = name.strip_prefix(self.stack)?.strip_prefix('_');
        rest.filter(|rest| !rest.is_empty())
    }

    /// Declares an object that must exist before the stack is deployed. Returns its key.
    pub fn external(&mut self, section: &str, name: &str) -> String {
        self.declare(section, name, json!({"external": true}))
    }

    /// Declares the network with this id. Returns its key and its name.
    pub fn network(&mut self, id: &str) -> (String, String) {
        let found = self.networks.iter().find(|network| network["Id"] == id);
        let name = found.map(|network| text(&network["Name"]));
        let name = name.or(predefined_name(&id.into())).unwrap_or(id).to_string();
        let Some(network) = found.filter(|network| network["Labels"][STACK_LABEL] == self.stack) else {
            return (self.external("networks", &name), name);
        };
        let mut rest = network.clone();
        take_key(&mut rest["Labels"], STACK_LABEL);
        take_key(&mut rest["Options"], VNI_OPTION);
        let mut definition = translate(&mut rest, NETWORK);
        let subnets = array_mut(&mut rest, "/IPAM/Config")
            .iter_mut()
            .map(subnet)
            .collect();
        put(&mut definition, "ipam/config", subnets);
        for pointer in NETWORK_STATE {
            take(&mut rest, pointer);
        }
        let notes = remaining(&rest).into_iter();
        self.notes
            .extend(notes.map(|note| format!("network {name}: {note}")));
        (self.declare("networks", &name, definition), name)
    }

    /// Declares a volume, and takes its definition out of a mount's `VolumeOptions`. Returns its key.
    pub fn volume(&mut self, name: &str, options: &mut Value) -> String {
        if options
            .pointer("/Labels")
            .is_none_or(|labels| labels[STACK_LABEL] != self.stack)
        {
            return self.external("volumes", name);
        }
        take_key(&mut options["Labels"], STACK_LABEL);
        self.declare("volumes", name, translate(options, VOLUME))
    }

    /// Adds a definition to `section`, and returns its key. An existing key is reused only if it has the same
    /// definition. Adds a `name` field if the docker CLI would derive a different name from the key.
    fn declare(&mut self, section: &str, name: &str, definition: Value) -> String {
        let is_external = definition["external"] == true;
        let short = self.unscoped(name).filter(|_| !is_external).unwrap_or(name);
        // Replace special characters, because the name of a volume can be a template.
        let mut key = short.replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "_");
        loop {
            let derived = if is_external {
                key.clone()
            } else {
                format!("{}_{key}", self.stack)
            };
            let mut named = definition.clone();
            if derived != name {
                named["name"] = json!(name);
            }
            let slot = &mut self.sections[section][&key];
            if slot.is_null() || *slot == named {
                *slot = named;
                return key;
            }
            key.push_str("-2");
        }
    }
}

/// Moves the subnet out of the IPAM `config`, and returns its entry for the stack file. Also removes the
/// gateway from `config` if it is the default one, the subnet's first address. Any other gateway stays in
/// `config`, and is later reported to the user as a setting that the file lacks.
fn subnet(config: &mut Value) -> Value {
    let number = |address: &str| match address.parse::<IpAddr>().ok()? {
        IpAddr::V4(address) => Some(u128::from(address.to_bits())),
        IpAddr::V6(address) => Some(address.to_bits()),
    };
    let subnet = take(config, "/Subnet");
    let base = text(&subnet).split('/').next().and_then(number);
    if base.and_then(|base| base.checked_add(1)) == number(text(&config["Gateway"])) {
        take(config, "/Gateway");
    }
    json!({"subnet": subnet})
}
