//! Adapts the eBPF object to a kernel without type information of its own (BTF), such as the kernel of
//! Raspberry Pi OS.
//!
//! The verifier checks a global function by its declared types. It needs the kernel's BTF to recognise the
//! program's context among the parameters (`btf_get_prog_ctx_type` in `kernel/bpf/btf.c`). The verifier
//! checks a static function at each call instead, which takes longer and needs no types. The format is
//! described at <https://docs.kernel.org/bpf/btf.html>.

use object::read::elf::ElfFile64;
use object::{LittleEndian, Object, ObjectSection};

const POINTER: u32 = 2;
const FUNCTION: u32 = 12;
/// The size of a BTF type's header, in bytes. The header has the type's name, its kind with a count, and a
/// size or the id of another type.
const HEADER_LEN: usize = 12;

/// Returns a copy of `object` in which each function that takes a pointer is static. Returns `None` if the
/// object's BTF cannot be read.
pub fn without_global_contexts(object: &[u8]) -> Option<Vec<u8>> {
    let types = types(object)?;
    // The ids of types begin at 1.
    let type_at = |offset: usize| types.get(read_u32(object, offset)?.checked_sub(1)?).copied();
    let mut changed = object.to_vec();
    for function in types.iter().filter(|found| found.kind == FUNCTION) {
        let prototype = type_at(function.offset + 8)?;
        let mut parameters =
            (0..prototype.count).filter_map(|index| type_at(prototype.offset + HEADER_LEN + 8 * index + 4));
        if parameters.any(|parameter| parameter.kind == POINTER) {
            // In a function's header, the count field (`vlen`) holds the linkage. 0 means static.
            changed.get_mut(function.offset + 4..function.offset + 6)?.fill(0);
        }
    }
    Some(changed)
}

#[derive(Clone, Copy)]
struct Type {
    /// The type's offset in the eBPF object, in bytes.
    offset: usize,
    kind: u32,
    count: usize,
}

/// All types of the object, in the order of their ids.
fn types(object: &[u8]) -> Option<Vec<Type>> {
    let file = ElfFile64::<LittleEndian>::parse(object).ok()?;
    let section = usize::try_from(file.section_by_name(".BTF")?.file_range()?.0).ok()?;
    let mut offset = section + read_u32(object, section + 4)? + read_u32(object, section + 8)?;
    let end = offset + read_u32(object, section + 12)?;
    let mut types = Vec::new();
    while offset < end {
        let info = read_u32(object, offset + 4)?;
        let kind = u32::try_from(info >> 24 & 0x1f).ok()?;
        let count = info & 0xffff;
        types.push(Type { offset, kind, count });
        offset += HEADER_LEN + trailer_len(kind, count)?;
    }
    Some(types)
}

/// The number of bytes that follow a type's header, or `None` if the kind is unknown.
fn trailer_len(kind: u32, count: usize) -> Option<usize> {
    match kind {
        // Pointer; forward declaration, typedef, three qualifiers and function; float; type tag.
        2 | 7..=12 | 16 | 18 => Some(0),
        // Integer, variable, declaration tag.
        1 | 14 | 17 => Some(4),
        // Array.
        3 => Some(12),
        // Enum, function prototype.
        6 | 13 => Some(8 * count),
        // Struct, union, data section, 64-bit enum.
        4 | 5 | 15 | 19 => Some(12 * count),
        _ => None,
    }
}

fn read_u32(object: &[u8], offset: usize) -> Option<usize> {
    let bytes = object.get(offset..)?.first_chunk()?;
    usize::try_from(u32::from_le_bytes(*bytes)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::program_loader::OBJECT;

    /// The names of the global functions.
    fn globals(object: &[u8]) -> Vec<&str> {
        let file = ElfFile64::<LittleEndian>::parse(object).unwrap();
        let btf = file.section_by_name(".BTF").unwrap().data().unwrap();
        let names = &btf[read_u32(btf, 4).unwrap() + read_u32(btf, 16).unwrap()..];
        let name = |function: &Type| {
            let name =
                std::ffi::CStr::from_bytes_until_nul(&names[read_u32(object, function.offset).unwrap()..]);
            name.unwrap().to_str().unwrap()
        };
        let types = types(object).unwrap();
        let globals = types
            .iter()
            .filter(|found| found.kind == FUNCTION && found.count == 1);
        globals.map(name).collect()
    }

    #[test]
    #[ignore = "needs the eBPF programs"]
    fn only_functions_without_the_context_stay_global() {
        assert!(globals(OBJECT).contains(&"translate"));
        let adapted = without_global_contexts(OBJECT).unwrap();
        let mut names = globals(&adapted);
        names.sort_unstable();
        names.dedup();
        let expected = "allows_by_name allows_egress at_task check check_direct check_untracked count evaluate \
                        evaluate_ingress evaluate_port has_port is_client_a_node last_eviction load_workloads \
                        open_flow prepare rank record reject_untracked renew_address search store visit";
        assert_eq!(names.join(" "), expected);
        assert_eq!(without_global_contexts(&OBJECT[..100]), None);
    }
}
