//! Tests that the eBPF programs do not need more stack than older kernels allow.
//!
//! Kernels before 6.8 round each frame up to 32 bytes, newer ones to 16 (check_max_stack_depth in
//! kernel/bpf/verifier.c). So an older kernel may refuse a program that a newer one loads.

use std::collections::{BTreeMap, BTreeSet};

use object::{Object, ObjectSection, ObjectSymbol, RelocationTarget, SectionKind, SymbolKind};

const LIMIT: u32 = 512;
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
            ADD_CONSTANT if constant >= -(LIMIT as i32) => -constant,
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
        for (location, relocation) in section.relocations() {
            let RelocationTarget::Symbol(target) = relocation.target() else {
                continue;
            };
            let target = object.symbol_by_index(target).expect("symbol of a relocation");
            let is_code = |index: &_| {
                object
                    .section_by_index(*index)
                    .is_ok_and(|s| s.kind() == SectionKind::Text)
            };
            if let Some(section) = target.section_index().filter(is_code) {
                let is_function = target.kind() == SymbolKind::Text;
                targets.insert(location, (section.0, is_function.then(|| target.address())));
            }
        }
        let code = section
            .data_range(symbol.address(), symbol.size())
            .expect("a section's data");
        let location = (index.0, symbol.address());
        let (frame, calls) = read(code.expect("a function's code"), location, &targets);
        let name = symbol.name().unwrap_or_default().to_string();
        functions.insert(location, Function { name, frame, calls });
    }
    functions
}

/// Returns the max stack use of any call chain, and that chain.
fn deepest(functions: &BTreeMap<Location, Function>, location: Location) -> (u32, Vec<String>) {
    let Some(function) = functions.get(&location) else {
        panic!("a call leads to {location:?}, where no function is");
    };
    let below = function.calls.iter().map(|call| deepest(functions, *call));
    let (depth, mut chain) = below.max().unwrap_or_default();
    chain.insert(0, format!("{} {}", function.frame, function.name));
    (depth + function.frame.max(1).next_multiple_of(ROUNDED_TO), chain)
}

#[test]
fn stack_depth_is_within_limit_on_every_kernel() {
    let file = skep_ebpf_loader::Build::EMBEDDED.object.to_vec();
    let object = object::File::parse(&*file).expect("an ELF file");
    let functions = functions(&object);
    let called: BTreeSet<&Location> = functions.values().flat_map(|function| &function.calls).collect();
    let programs: Vec<&Location> = functions
        .keys()
        .filter(|location| !called.contains(location))
        .collect();
    assert!(programs.len() > 10, "{} programs", programs.len());
    let mut deepest_of_all = 0;
    for program in programs {
        let (depth, chain) = deepest(&functions, *program);
        assert!(depth <= LIMIT, "{depth} bytes of {LIMIT}:\n{}", chain.join("\n"));
        deepest_of_all = deepest_of_all.max(depth);
    }
    // If no chain were found, the test could not fail.
    assert!(deepest_of_all > LIMIT / 2, "{deepest_of_all}");
}
