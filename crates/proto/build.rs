//! Generates the messages and the descriptor table without a system `protoc`.

use std::fmt::Write;

const FILES: [&str; 7] =
    ["mvcc.proto", "auth.proto", "rpc.proto", "lock.proto", "election.proto", "operator.proto", INTERNAL];

/// The JSON gateway has no message of this file, so the descriptor table leaves it out.
const INTERNAL: &str = "internal.proto";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(FILES, ["proto"])?;
    let mut table = String::new();
    for file in descriptors.file.iter().filter(|file| file.name() != INTERNAL) {
        for message in &file.message_type {
            put_message(&mut table, file.package(), message)?;
        }
        for enumeration in &file.enum_type {
            put_enum(&mut table, file.package(), enumeration)?;
        }
    }
    writeln!(table, "/// Request and response of a method by its gRPC path.")?;
    writeln!(
        table,
        "pub fn method(path: &str) -> Option<(&'static MessageDescriptor, &'static MessageDescriptor)> {{"
    )?;
    writeln!(table, "match path {{")?;
    for file in descriptors.file.iter().filter(|file| file.name() != INTERNAL) {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let (input, output) = (constant(method.input_type()), constant(method.output_type()));
                writeln!(table, "{path:?} => Some((&{input}, &{output})),")?;
            }
        }
    }
    writeln!(table, "_ => None }} }}")?;
    let out = std::env::var("OUT_DIR")?;
    let out = std::path::Path::new(&out);
    std::fs::write(out.join("descriptors.rs"), table)?;
    let mut shapes = String::new();
    for file in &descriptors.file {
        for message in &file.message_type {
            put_shape(&mut shapes, file.package(), message)?;
        }
    }
    std::fs::write(out.join("shapes.rs"), shapes)?;

    let mut prost = prost_build::Config::new();
    prost.bytes(["."]);
    // Rare and large: every other command would carry its size along.
    for operation in ["v2_change", "backup_series", "backup_mark", "backup_trial", "backup_report", "limit_change"] {
        prost.boxed(format!(".quoratepb.Command.operation.{operation}"));
    }
    prost.compile_fds(descriptors)?;
    Ok(())
}

/// The name of the static of a message or an enum, from its full name.
fn constant(full_name: &str) -> String {
    full_name.trim_start_matches('.').replace('.', "_").to_uppercase()
}

fn put_message(table: &mut String, scope: &str, message: &prost_types::DescriptorProto) -> std::fmt::Result {
    use prost_types::field_descriptor_proto::{Label, Type};
    let full_name = format!("{scope}.{}", message.name());
    for inner in &message.nested_type {
        put_message(table, &full_name, inner)?;
    }
    for inner in &message.enum_type {
        put_enum(table, &full_name, inner)?;
    }
    writeln!(table, "/// `{full_name}`.")?;
    writeln!(table, "pub static {}: MessageDescriptor = MessageDescriptor {{", constant(&full_name))?;
    writeln!(table, "full_name: {full_name:?}, fields: &[")?;
    for field in &message.field {
        let kind = match field.r#type() {
            Type::Bool => "FieldKind::Bool".to_owned(),
            Type::Int32 => "FieldKind::Int32".to_owned(),
            Type::Int64 => "FieldKind::Int64".to_owned(),
            Type::Uint32 => "FieldKind::Uint32".to_owned(),
            Type::Uint64 => "FieldKind::Uint64".to_owned(),
            Type::String => "FieldKind::String".to_owned(),
            Type::Bytes => "FieldKind::Bytes".to_owned(),
            Type::Enum => format!("FieldKind::Enum(&{})", constant(field.type_name())),
            Type::Message => format!("FieldKind::Message(&{})", constant(field.type_name())),
            other => panic!("{full_name}.{}: the descriptor table knows no {other:?}", field.name()),
        };
        let oneof = field.oneof_index.map(|index| {
            let name = message.oneof_decl[usize::try_from(index).expect("an index")].name();
            format!("{full_name}.{name}")
        });
        writeln!(
            table,
            "FieldDescriptor {{ number: {}, name: {:?}, json_name: {:?}, kind: {kind}, repeated: {}, oneof: {oneof:?} }},",
            field.number(),
            field.name(),
            field.json_name(),
            field.label() == Label::Repeated,
        )?;
    }
    writeln!(table, "] }};")?;
    // prost writes this one abbreviation in another way.
    let path = full_name.replace('.', "::").replace("KV", "Kv");
    let descriptor = format!("const DESCRIPTOR: &MessageDescriptor = &{};", constant(&full_name));
    writeln!(table, "impl Described for crate::{path} {{ {descriptor} }}")
}

/// Which fields of a message are messages, by their numbers.
fn put_shape(out: &mut String, scope: &str, message: &prost_types::DescriptorProto) -> std::fmt::Result {
    use prost_types::field_descriptor_proto::Type;
    let full_name = format!("{scope}.{}", message.name());
    for inner in &message.nested_type {
        put_shape(out, &full_name, inner)?;
    }
    let mut holds = Vec::new();
    for field in message.field.iter().filter(|field| field.r#type() == Type::Message) {
        let number = usize::try_from(field.number()).expect("a field's number");
        assert!(number < 1_000, "{full_name}.{}: the table of shapes has a place for each number", field.name());
        holds.resize(holds.len().max(number + 1), "None".to_owned());
        holds[number] = format!("Some(&{})", constant(field.type_name()));
    }
    writeln!(out, "/// `{full_name}`.")?;
    writeln!(out, "pub static {}: MessageShape = MessageShape {{", constant(&full_name))?;
    writeln!(out, "full_name: {full_name:?}, holds: &[{}] }};", holds.join(", "))
}

fn put_enum(table: &mut String, scope: &str, enumeration: &prost_types::EnumDescriptorProto) -> std::fmt::Result {
    let full_name = format!("{scope}.{}", enumeration.name());
    writeln!(table, "/// `{full_name}`.")?;
    writeln!(table, "pub static {}: EnumDescriptor = EnumDescriptor {{ values: &[", constant(&full_name))?;
    for value in &enumeration.value {
        writeln!(table, "({}, {:?}),", value.number(), value.name())?;
    }
    writeln!(table, "] }};")
}
