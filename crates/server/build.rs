//! Generates the gRPC code from `proto/quorate.proto`. protox compiles the file, so `protoc` is not
//! needed.

use std::path::PathBuf;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let mut compiler = protox::Compiler::new(["proto"])?;
    compiler.include_source_info(true).open_file("quorate.proto")?;
    let descriptor_path = PathBuf::from(std::env::var("OUT_DIR")?).join("quorate_descriptor.bin");
    std::fs::write(descriptor_path, compiler.encode_file_descriptor_set())?;
    tonic_prost_build::configure()
        .build_transport(false)
        .btree_map(".")
        .bytes(".")
        // These may hold a secret.
        .skip_debug(
            ["WebhookRequest", "RotateRequest", "WebhookChanged"]
                .map(|name| format!(".quorate.v1.{name}")),
        )
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}
