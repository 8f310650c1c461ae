//! Tests that the eBPF programs stay well below the verifier's limits, so that an urgent fix still loads.
//!
//! Kernels before 6.8 round each frame up to 32 bytes, newer ones to 16 (check_max_stack_depth in
//! kernel/bpf/verifier.c). So an older kernel may refuse a program that a newer one loads.

use std::collections::{BTreeMap, BTreeSet};

use object::{Object, ObjectSection, ObjectSymbol, RelocationTarget, SectionKind, SymbolKind};

use crate::single_packets::lab;
use crate::workloads::APP;

/// The kernel's limits: `MAX_BPF_STACK`, `MAX_USED_MAPS` and `MAX_CALL_FRAMES`.
const STACK_LIMIT: u32 = 512;
const MAP_LIMIT: usize = 64;
const FRAME_LIMIT: usize = 8;
/// The budgets of one program. They leave room below the limits.
const STACK_BUDGET: u32 = STACK_LIMIT - 64;
const MAP_BUDGET: usize = MAP_LIMIT - 8;
const ROUNDED_TO: u32 = 32;

const CALL: u8 = 0x85;
const PSEUDO_CALL: u8 = 1;
const WIDE: u8 = 0x18;
const ADD_CONSTANT: u8 = 0x07;
const FRAME_POINTER: u8 = 10;
/// Classes of instructions that read memory by their source register, and that write it by their destination.
const LOAD: u8 = 1;
const STORES: [u8; 2] = [2, 3];

/// A section and an offset in it.
type Location = (usize, u64);

#[derive(Default)]
struct Function {
    name: String,
    frame: u32,
    calls: BTreeSet<Location>,
    /// The maps that the function names. A section with constants or variables is one map.
    maps: BTreeSet<Location>,
}

/// The relocation target of the call at each offset: a function, or a section plus the offset in the call
/// instruction.
type Targets = BTreeMap<u64, (usize, Option<u64>)>;

/// Frame and calls of a function.
fn read(code: &[u8], start: Location, targets: &Targets) -> (u32, BTreeSet<Location>) {
    let mut frame = 0;
    let mut calls = BTreeSet::new();
    let mut at = 0;
    while let Some(&[operation, registers, o0, o1, c0, c1, c2, c3]) = code.get(at..at + 8) {
        let destination = registers & 15;
        let source = registers >> 4;
        let offset = i32::from(i16::from_le_bytes([o0, o1]));
        let constant = i32::from_le_bytes([c0, c1, c2, c3]);
        let class = operation & 7;
        let location = start.1 + at as u64;
        // The address of a function is passed to a helper, which calls it on top of this frame.
        if let Some((section, address)) = targets.get(&location).filter(|_| operation == WIDE) {
            calls.insert((*section, address.unwrap_or(constant as u64)));
        }
        if operation == CALL && source == PSEUDO_CALL {
            let distance = 8 * (i64::from(constant) + 1);
            calls.insert(match targets.get(&location) {
                Some((section, address)) => (*section, address.unwrap_or(distance as u64)),
                None => (start.0, (location as i64 + distance) as u64),
            });
        }
        let is_load = class == LOAD && source == FRAME_POINTER;
        let is_store = STORES.contains(&class) && destination == FRAME_POINTER;
        // A pointer into the frame is a copy of the frame pointer minus a constant.
        let reach = match operation {
            ADD_CONSTANT if constant >= -(STACK_LIMIT as i32) => -constant,
            _ if is_load || is_store => -offset,
            _ => 0,
        };
        frame = frame.max(u32::try_from(reach).unwrap_or(0));
        at += if operation == WIDE { 16 } else { 8 };
    }
    (frame, calls)
}

fn functions(object: &object::File<'_>) -> BTreeMap<Location, Function> {
    let mut functions = BTreeMap::new();
    for symbol in object
        .symbols()
        .filter(|symbol| symbol.kind() == SymbolKind::Text)
    {
        let Some(index) = symbol.section_index() else {
            continue;
        };
        let section = object.section_by_index(index).expect("section of a function");
        let mut targets = BTreeMap::new();
        let mut maps = BTreeSet::new();
        let range = symbol.address()..symbol.address() + symbol.size();
        for (location, relocation) in section.relocations() {
            let RelocationTarget::Symbol(target) = relocation.target() else {
                continue;
            };
            let target = object.symbol_by_index(target).expect("symbol of a relocation");
            let Some(Ok(section)) = target.section_index().map(|index| object.section_by_index(index)) else {
                continue;
            };
            if section.kind() == SectionKind::Text {
                let is_function = target.kind() == SymbolKind::Text;
                targets.insert(
                    location,
                    (section.index().0, is_function.then(|| target.address())),
                );
            } else if range.contains(&location) {
                let is_map = matches!(section.name(), Ok("maps" | ".maps"));
                maps.insert((section.index().0, if is_map { target.address() } else { 0 }));
            }
        }
        let code = section
            .data_range(symbol.address(), symbol.size())
            .expect("a section's data");
        let location = (index.0, symbol.address());
        let (frame, calls) = read(code.expect("a function's code"), location, &targets);
        let name = symbol.name().unwrap_or_default().to_string();
        functions.insert(
            location,
            Function {
                name,
                frame,
                calls,
                maps,
            },
        );
    }
    functions
}

/// The stack, frames and maps that a function and its callees use.
#[derive(Default)]
struct Usage {
    /// The max stack use of any call chain in bytes, and that chain.
    stack: (u32, Vec<String>),
    frames: usize,
    maps: BTreeSet<Location>,
}

fn usage(functions: &BTreeMap<Location, Function>, location: Location) -> Usage {
    let Some(function) = functions.get(&location) else {
        panic!("a call leads to {location:?}, where no function is");
    };
    let mut total = Usage::default();
    for callee in function.calls.iter().map(|call| usage(functions, *call)) {
        total.stack = total.stack.max(callee.stack);
        total.frames = total.frames.max(callee.frames);
        total.maps.extend(callee.maps);
    }
    total.stack.0 += function.frame.max(1).next_multiple_of(ROUNDED_TO);
    total
        .stack
        .1
        .insert(0, format!("{} {}", function.frame, function.name));
    total.frames += 1;
    total.maps.extend(&function.maps);
    total
}

#[test]
fn programs_leave_room_in_the_verifier() {
    let file = skep_ebpf_loader::Build::EMBEDDED.object.to_vec();
    let object = object::File::parse(&*file).expect("an ELF file");
    let functions = functions(&object);
    let called: BTreeSet<&Location> = functions.values().flat_map(|function| &function.calls).collect();
    let programs = functions
        .iter()
        .filter(|(location, _)| !called.contains(location));
    let programs = Vec::from_iter(programs.map(|(at, program)| (&program.name, usage(&functions, *at))));
    for (name, Usage { stack, frames, maps }) in &programs {
        let (stack, maps) = (stack.0, maps.len());
        println!(
            "{name}: {maps} of {MAP_LIMIT} maps, {stack} of {STACK_LIMIT} bytes, {frames} of {FRAME_LIMIT} frames"
        );
    }
    for (name, Usage { stack, frames, maps }) in &programs {
        assert!(
            stack.0 <= STACK_BUDGET,
            "{name}: {} bytes:\n{}",
            stack.0,
            stack.1.join("\n")
        );
        assert!(maps.len() <= MAP_BUDGET, "{name}: {} maps", maps.len());
        assert!(*frames <= FRAME_LIMIT, "{name}: {frames} frames");
    }
    // If no program, chain or map were found, the test could not fail.
    let is_large = |usage: &Usage| usage.stack.0 > STACK_LIMIT / 2 && usage.maps.len() > MAP_LIMIT / 2;
    assert!(programs.len() > 10 && programs.iter().any(|(_, usage)| is_large(usage)));
}

/// A program's load time grows with the number of instructions that the verifier processes.
/// `src/bin/datapath/global_functions.rs` helps to reduce it.
#[test]
fn programs_stay_small() {
    let mut lab = lab();
    lab.network(APP, "fd00:3::/64", false);
    lab.sync();
    for (name, bytes, instructions) in lab.nodes[0].with(|d| d.programs()).expect("programs") {
        println!("{name}: {bytes} bytes translated, {instructions} instructions verified");
        assert!(
            instructions < 80_000,
            "{name}: {instructions} instructions verified"
        );
    }
}
