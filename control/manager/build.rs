//! Generates the messages, clients and servers of node RPC from `proto/`, and the table of method policies.
//! protox parses the files, so protoc is not needed.

use std::error::Error;
use std::fmt::Write;
use std::path::Path;
use std::{env, fs};

use protox::prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use protox::prost_reflect::prost_types::{FieldDescriptorProto, FileDescriptorSet};
use protox::prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const FILES: [&str; 5] = [
    "control.proto",
    "dispatcher.proto",
    "membership.proto",
    "raft.proto",
    "streams.proto",
];

fn main() -> Result<()> {
    println!("cargo::rerun-if-changed=proto");
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler
        .include_imports(true)
        .include_source_info(true)
        .open_files(FILES)?;
    let mut files = compiler.file_descriptor_set();
    make_placeholders_opaque(&mut files);
    tonic_prost_build::configure()
        .extern_path(".skep.model", "::skep_model")
        .extern_path(".skep.record", "crate::raft::record")
        .extern_path(".skep.v1.Report", "crate::rpc::task_report::Report")
        .btree_map(".")
        .bytes(".skep.v1.Chunk.bytes")
        .bytes(".skep.v1.TunnelChunk.data")
        .boxed(".skep.v1.ManagerToNode.message.assignments")
        .compile_fds(files)?;
    let table = policy_table(&compiler.descriptor_pool())?;
    Ok(fs::write(
        Path::new(&env::var("OUT_DIR")?).join("access.rs"),
        table,
    )?)
}

/// Stops prost from deriving `Copy`, `Eq` and `Hash` for messages that contain a placeholder. A placeholder
/// is an empty protobuf message that stands for a hand-written Rust type, which lacks these traits. prost
/// decides by the field descriptors, so each placeholder gets a dummy field that rules the traits out.
fn make_placeholders_opaque(files: &mut FileDescriptorSet) {
    let placeholders = files
        .file
        .iter_mut()
        .filter(|file| matches!(file.package(), "skep.model" | "skep.record"));
    for message in placeholders.flat_map(|file| &mut file.message_type) {
        message.field.push(FieldDescriptorProto {
            label: Some(Label::Repeated.into()),
            r#type: Some(Type::Double.into()),
            ..Default::default()
        });
    }
}

/// Generates `METHODS`, which has the path and the policy of each method.
fn policy_table(pool: &DescriptorPool) -> Result<String> {
    let option = pool
        .get_extension_by_name("skep.v1.policy")
        .ok_or("the option `policy` is not defined")?;
    let mut rows = String::new();
    for service in pool.services() {
        for method in service.methods() {
            let path = format!("/{}/{}", service.full_name(), method.name());
            let options = method.options();
            let fields = options
                .get_extension(&option)
                .as_message()
                .and_then(policy_fields);
            let fields =
                fields.ok_or_else(|| format!("{path} needs a policy with `access` and `max_kib`"))?;
            writeln!(rows, "({path:?}, Policy {{ {fields} }}),")?;
        }
    }
    Ok(format!("pub const METHODS: &[(&str, Policy)] = &[\n{rows}];\n"))
}

fn policy_fields(policy: &DynamicMessage) -> Option<String> {
    let access = variant(policy, "access").filter(|access| access != "Unspecified")?;
    let class = variant(policy, "class")?;
    let max_kib = policy
        .get_field_by_name("max_kib")?
        .as_u32()
        .filter(|kib| *kib > 0)?;
    Some(format!(
        "access: Access::{access}, class: Class::{class}, max_message: {max_kib} << 10"
    ))
}

/// Returns the value of an enum field as the name of a Rust variant, such as `Node` for `NODE`.
fn variant(message: &DynamicMessage, field: &str) -> Option<String> {
    let field = message.descriptor().get_field_by_name(field)?;
    let value = field
        .kind()
        .as_enum()?
        .get_value(message.get_field(&field).as_enum_number()?)?;
    let capitalize = |word: &str| format!("{}{}", &word[..1], word[1..].to_lowercase());
    Some(value.name().split('_').map(capitalize).collect())
}
