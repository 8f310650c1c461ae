//! Loads the embedded eBPF programs into the kernel, with their maps and constants. The programs for IPv6 are
//! loaded separately, once a network or published port has IPv6. `program_cache.rs` reuses programs that an
//! earlier agent of the same build loaded.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use aya::maps::{MapData, MapError, MapInfo, ProgramArray};
use aya::pin::PinError;
use aya::programs::{ProgramError, SchedClassifier, TcAttachType};
use aya::{Ebpf, EbpfError, EbpfLoader};
use skep_common::{FileError, chain};
use skep_ebpf_common::{CONTAINER_V6, Config, HOST_V6, OVERLAY, OVERLAY_V6, UPLINK_V6, maps};

use crate::core::btf_fallback::without_global_contexts;
use crate::core::table_sizes::{finished_flows, max_entries};
use crate::io::netns_cookie::{self, CookieError};
use crate::io::program_cache;

/// The compiled eBPF programs, from `cargo xtask build-ebpf`. In a debug build, this is empty if they have
/// not been built: see `build.rs`.
pub const OBJECT: &[u8] = aya::include_bytes_aligned!(env!("SKEP_DATAPATH_OBJECT"));

/// The kernel's own type information. The file is missing if the kernel was built without
/// `CONFIG_DEBUG_INFO_BTF`.
const KERNEL_BTF: &str = "/sys/kernel/btf/vmlinux";

#[derive(Debug, thiserror::Error)]
pub enum ObjectError {
    #[error(
        "this program was built without current eBPF programs: run `cargo xtask build-ebpf`, then build it again"
    )]
    NotBuilt,
    #[error("load the eBPF object: {}", chain(_0))]
    Load(#[source] EbpfError),
    #[error(transparent)]
    Cookie(#[from] CookieError),
    #[error(transparent)]
    Bpffs(#[from] FileError),
    #[error("pin program {program}: {}", chain(source))]
    Pin { program: &'static str, source: PinError },
    #[error("the eBPF object has no {0}")]
    Missing(&'static str),
    #[error("set up the tail call to program {program}: {}", chain(source))]
    TailCall { program: &'static str, source: MapError },
    #[error("load program {program}: {}", chain(source))]
    Program {
        program: &'static str,
        source: ProgramError,
    },
}

/// Checks that this build contains the eBPF programs.
///
/// # Errors
/// The programs are missing. The message names the command that builds them.
pub fn check_programs() -> Result<(), ObjectError> {
    OBJECT.first().map(drop).ok_or(ObjectError::NotBuilt)
}

/// The eBPF programs that are attached to network interfaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Program {
    Container,
    Overlay,
    Uplink,
    Host,
    BridgePort,
}

impl Program {
    pub const ALL: &'static [Program] = &[
        Program::Container,
        Program::Overlay,
        Program::Uplink,
        Program::Host,
        Program::BridgePort,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Program::Container => "from_container",
            Program::Overlay => "from_overlay",
            Program::Uplink => "from_uplink",
            Program::Host => "from_host",
            Program::BridgePort => "to_bridge_port",
        }
    }

    pub(crate) const fn direction(self) -> TcAttachType {
        match self {
            Program::BridgePort => TcAttachType::Egress,
            _ => TcAttachType::Ingress,
        }
    }
}

/// The tail call targets for IPv6 packets, with their slots in `PROGRAMS`.
const V6: &[(&str, u32)] = &[
    ("from_container_v6", CONTAINER_V6),
    ("from_overlay_v6", OVERLAY_V6),
    ("from_uplink_v6", UPLINK_V6),
    ("from_host_v6", HOST_V6),
];

/// The object to load, and its settings.
pub struct Source<'a> {
    pub object: &'a [u8],
    /// The pin directory. Existing maps are reused, and missing maps are created and pinned.
    pub pins: &'a Path,
    pub max_flows: u32,
    /// Whether this is an upgrade in which the previous layout's programs handle all packets until the new
    /// maps are filled.
    pub gated: bool,
}

/// Loads all programs except the IPv6 and socket programs. The socket programs are loaded separately, so that
/// a kernel that rejects them can still forward packets.
pub fn load(source: &Source<'_>, config: &Config) -> Result<Ebpf, ObjectError> {
    check_programs()?;
    let gated = u32::from(source.gated);
    let cookie = netns_cookie::cookie()?;
    let max_handshakes = finished_flows(source.max_flows);
    // `settings` is part of the program cache's key. It must cover everything that is set on the loader
    // below, except the number of CPUs, which only sizes new maps.
    let settings = format!("{:?}", (config, cookie, source.max_flows, gated));
    let bytes = for_this_kernel(source.object)?;
    let shared_maps = program_cache::begin(source.pins, source.object, &settings)?;
    let mut loader = EbpfLoader::new();
    configure_maps(&mut loader, source);
    for (map, pin) in shared_maps {
        set_pin(&mut loader, map, pin);
    }
    loader
        .override_global("MAX_HANDSHAKES", &max_handshakes, true)
        .override_global("ROUTE_QUOTA", &source.max_flows, true)
        .override_global("GATED", &gated, true)
        .override_global("NODE", &config.node, true)
        .override_global("VXLAN_IFINDEX", &config.vxlan_ifindex, true)
        .override_global("TUNNEL_IFINDEX", &config.tunnel_ifindex, true)
        .override_global("HOST_IFINDEX", &config.host_ifindex, true)
        .override_global("MESH_VNI", &config.mesh_vni, true)
        .override_global("MESH_VNI_FORWARDED", &config.mesh_vni_forwarded, true)
        .override_global("RESOLVER_BE", &config.resolver_be, true)
        .override_global("MESH_ADDRESS_BE", &config.mesh_address_be, true)
        .override_global("HOST_MAC", &config.host_mac, true)
        .override_global("CONTROL_PORT_BE", &config.control_port_be, true)
        .override_global("PROBE_PORT_BE", &config.probe_port_be, true)
        .override_global("DATA_PORT_BE", &config.data_port_be, true)
        .override_global("NODE_COOKIE", &cookie, true);
    let loaded = loader.load(&bytes);
    program_cache::unpin_shared_maps(source.pins)?;
    let mut object = loaded.map_err(ObjectError::Load)?;
    let names: Vec<&str> = Program::ALL.iter().map(|program| program.name()).collect();
    load_all(&mut object, source.pins, &names)?;
    set_tail_call(&mut object, Program::Overlay.name(), OVERLAY)?;
    Ok(object)
}

/// Sets the capacity and the pin of each map.
fn configure_maps(loader: &mut EbpfLoader<'_>, source: &Source<'_>) {
    // Packets arrive on all CPUs, not only on those that the agent may use. Each map has a minimum size, so
    // an unknown count is harmless.
    let processors = aya::util::online_cpus().map_or(1, |cpus| cpus.len());
    for map in maps::ALL {
        loader.map_max_entries(map.name, max_entries(map.capacity, source.max_flows, processors));
        if map.is_pinned() {
            set_pin(loader, map.name, source.pins.join(map.name));
        }
    }
}

/// An existing map keeps its capacity, which depends on the build and on the host. aya refuses a pinned map if it
/// is given another one.
fn set_pin<'a>(loader: &mut EbpfLoader<'a>, name: &'a str, pin: PathBuf) {
    // aya creates a missing map, and reports other errors.
    if let Ok(existing) = MapInfo::from_pin(&pin) {
        loader.map_max_entries(name, existing.max_entries());
    }
    loader.map_pin_path(name, pin);
}

fn for_this_kernel(object: &[u8]) -> Result<Cow<'_, [u8]>, ObjectError> {
    if Path::new(KERNEL_BTF).exists() {
        return Ok(Cow::Borrowed(object));
    }
    tracing::info!("the kernel has no BTF, so it takes longer to check the eBPF programs");
    let adapted = without_global_contexts(object).ok_or(ObjectError::Missing("readable BTF"))?;
    Ok(Cow::Owned(adapted))
}

/// Loads the IPv6 programs. They are loaded on demand to save memory and verifier time. The call can be
/// repeated after an error.
pub fn load_v6(object: &mut Ebpf, pins: &Path) -> Result<(), ObjectError> {
    let names: Vec<&str> = V6.iter().map(|(name, _)| *name).collect();
    load_all(object, pins, &names)?;
    V6.iter()
        .try_for_each(|(name, slot)| set_tail_call(object, name, *slot))
}

/// Opens the cached programs, and loads and caches the others. After an error, some programs may be loaded
/// or cached, and the next call completes the rest.
fn load_all(object: &mut Ebpf, pins: &Path, names: &[&'static str]) -> Result<(), ObjectError> {
    let (pinned, missing): (Vec<&str>, Vec<&str>) = names
        .iter()
        .partition(|name| program_cache::path(pins, name).exists());
    for program in pinned {
        let found = SchedClassifier::from_pin(program_cache::path(pins, program));
        *classifier_mut(object, program)? = found.map_err(load_error(program))?;
    }
    load_in_parallel(object, &missing)?;
    for program in missing {
        let pinned = classifier_mut(object, program)?.pin(program_cache::path(pins, program));
        pinned.map_err(|source| ObjectError::Pin { program, source })?;
    }
    Ok(())
}

/// Loads each program on its own thread, because each load blocks for about 50 ms in the verifier.
fn load_in_parallel(object: &mut Ebpf, names: &[&'static str]) -> Result<(), ObjectError> {
    let mut programs: BTreeMap<String, &mut aya::programs::Program> = object
        .programs_mut()
        .map(|(name, program)| (name.to_string(), program))
        .collect();
    std::thread::scope(|scope| {
        let mut loads = Vec::new();
        for &name in names {
            let program = programs.remove(name).ok_or(ObjectError::Missing(name))?;
            loads.push(scope.spawn(move || load_one(program, name)));
        }
        // Join all threads, even after a failure.
        let loaded: Vec<_> = loads.into_iter().map(|load| load.join()).collect();
        loaded
            .into_iter()
            .try_for_each(|load| load.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

fn load_one(program: &mut aya::programs::Program, name: &'static str) -> Result<(), ObjectError> {
    let failed = load_error(name);
    load_once(program.try_into().map_err(failed)?).map_err(failed)
}

/// Loads a program, unless an earlier attempt has loaded it and then failed at a later step.
fn load_once(program: &mut SchedClassifier) -> Result<(), ProgramError> {
    match program.load() {
        Err(ProgramError::AlreadyLoaded) => Ok(()),
        result => result,
    }
}

fn load_error(program: &'static str) -> impl Fn(ProgramError) -> ObjectError + Copy {
    move |source| ObjectError::Program { program, source }
}

/// Stores a program in `PROGRAMS`. It stays there while the map is pinned.
fn set_tail_call(object: &mut Ebpf, name: &'static str, slot: u32) -> Result<(), ObjectError> {
    const MAP: &str = maps::PROGRAMS.name();
    let failed = load_error(name);
    let program = classifier_mut(object, name)?.fd().map_err(failed)?;
    let program = program.try_clone().map_err(|source| failed(source.into()))?;
    let map = object.map_mut(MAP).ok_or(ObjectError::Missing(MAP))?;
    let set = |source| ObjectError::TailCall {
        program: name,
        source,
    };
    let mut programs = ProgramArray::try_from(map).map_err(set)?;
    programs.set(slot, &program, 0).map_err(set)
}

/// Loads a program into a program array, and calls `then` with it. Afterwards the slot holds the only
/// reference, so clearing it unloads the program.
pub fn load_into_slot(
    object: &mut Ebpf,
    name: &'static str,
    slot: u32,
    programs: &mut ProgramArray<MapData>,
    then: impl FnOnce(&SchedClassifier) -> Result<(), ProgramError>,
) -> Result<(), ObjectError> {
    let failed = load_error(name);
    let program = classifier_mut(object, name)?;
    load_once(program).map_err(failed)?;
    let put = program.fd().map_err(failed).and_then(|fd| {
        programs.set(slot, fd, 0).map_err(|source| ObjectError::TailCall {
            program: name,
            source,
        })
    });
    let result = put.and_then(|()| then(program).map_err(failed));
    program.unload().map_err(failed)?;
    result
}

/// A loaded program.
pub fn get(object: &mut Ebpf, program: Program) -> Result<&mut SchedClassifier, ObjectError> {
    classifier_mut(object, program.name())
}

fn classifier_mut<'a>(
    object: &'a mut Ebpf,
    name: &'static str,
) -> Result<&'a mut SchedClassifier, ObjectError> {
    let found = object.program_mut(name).ok_or(ObjectError::Missing(name))?;
    found.try_into().map_err(load_error(name))
}

/// Name, translated size in bytes and verified instructions of each loaded program.
pub fn sizes(object: &mut Ebpf) -> Result<Vec<(&'static str, u32, u32)>, ObjectError> {
    let v4 = Program::ALL.iter().map(|program| program.name());
    let mut sizes = Vec::new();
    for name in v4.chain(V6.iter().map(|(name, _)| *name)) {
        if let Ok(program) = classifier_mut(object, name)
            && program.fd().is_ok()
        {
            let info = program.info().map_err(load_error(name))?;
            let instructions = info.verified_instruction_count().unwrap_or(0);
            sizes.push((name, info.size_translated().unwrap_or(0), instructions));
        }
    }
    Ok(sizes)
}
