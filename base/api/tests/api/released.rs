//! Programs that were written for a released version of the API go on working: its services, messages and fields keep
//! their names, numbers and types.

use std::path::PathBuf;

use holdfast_testkit_released::Names;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto};

const FILES: [&str; 6] = [
    "holdfast/v1/common.proto",
    "holdfast/v1/node.proto",
    "holdfast/v1/cluster.proto",
    "holdfast/v1/enrollment.proto",
    "holdfast/v1/mover.proto",
    "holdfast/v1/host.proto",
];

#[test]
fn the_api_of_released_versions_remains() {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("proto");
    let descriptors = protox::compile(FILES, [root]).expect("the proto files compile");
    let mut names = Names::default();
    for file in &descriptors.file {
        add_file(&mut names, file);
    }
    holdfast_testkit_released::assert_kept("grpc", &names);
}

fn add_file(names: &mut Names, file: &FileDescriptorProto) {
    let package = file.package();
    for service in &file.service {
        names.add(format!("{package}.{}", service.name()), "service");
        for method in &service.method {
            let streams = if method.server_streaming() { " stream" } else { "" };
            let facts = format!("request={} response={}{streams}", method.input_type(), method.output_type());
            names.add(format!("{package}.{}.{}", service.name(), method.name()), facts);
        }
    }
    for message in &file.message_type {
        add_message(names, package, message);
    }
    for declared in &file.enum_type {
        add_enum(names, package, declared);
    }
}

fn add_message(names: &mut Names, scope: &str, message: &DescriptorProto) {
    let path = format!("{scope}.{}", message.name());
    names.add(&path, "message");
    for field in &message.field {
        names.add(format!("{path}.{}", field.name()), facts(field));
    }
    for nested in &message.nested_type {
        add_message(names, &path, nested);
    }
    for nested in &message.enum_type {
        add_enum(names, &path, nested);
    }
}

fn add_enum(names: &mut Names, scope: &str, declared: &EnumDescriptorProto) {
    let path = format!("{scope}.{}", declared.name());
    names.add(&path, "enum");
    for value in &declared.value {
        names.add(format!("{path}.{}", value.name()), value.number().to_string());
    }
}

fn facts(field: &FieldDescriptorProto) -> String {
    let kind = match field.r#type() {
        Type::Message | Type::Enum => field.type_name().to_owned(),
        scalar => scalar.as_str_name().trim_start_matches("TYPE_").to_lowercase(),
    };
    let repeated = if field.label() == Label::Repeated { " repeated" } else { "" };
    format!("{} {kind}{repeated}", field.number())
}
