//! The checked-in files are what `proto/` generates. With `REWRITE=1` they are written instead of compared.

use std::path::Path;

use prost::Message as _;

#[test]
fn checked_in_code_is_what_the_proto_file_generates() {
    let (root, out) = (Path::new(env!("CARGO_MANIFEST_DIR")), tempfile::tempdir().unwrap());
    let mut descriptors = protox::compile(["etcd.proto"], [root.join("proto")]).unwrap();
    let builder = tonic_prost_build::configure().bytes(".").emit_rerun_if_changed(false);
    builder.out_dir(out.path()).compile_fds(descriptors.clone()).unwrap();
    descriptors.file.iter_mut().for_each(|file| file.source_code_info = None);
    let code = std::fs::read(out.path().join("etcd.rs")).unwrap();
    for (file, generated) in [("etcd.rs", code), ("etcd.bin", descriptors.encode_to_vec())] {
        let path = root.join("src/generated").join(file);
        if std::env::var_os("REWRITE").is_some() && std::fs::read(&path).unwrap() != generated {
            std::fs::write(&path, &generated).unwrap();
        }
        assert!(std::fs::read(&path).unwrap() == generated, "{file} is outdated: run this test with REWRITE=1");
    }
}
