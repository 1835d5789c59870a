//! The public gRPC interface: Rust code and descriptors generated from `proto/`, committed with the crates that use them.
//!
//! They are committed so that a build of Slipring needs neither protoc nor a build script. `fix` writes them,
//! and `check` fails if they differ from the protos.

mod service_traits;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use prost::Message;

use service_traits::ServiceTraits;
use xtask::shell::root;

/// The lines of the generated files after the first one.
const HEADER: &str = "#![allow(missing_docs, unreachable_pub, reason = \"the generator writes as it does\")]\n\
    #![allow(clippy::all, clippy::pedantic, clippy::restriction, reason = \"the same\")]\n\n";

/// Our own package.
const PACKAGE: &str = "slipring.v1";
const PROTOS: &str = "proto/slipring/v1";
/// The folders with generated code, with the package and the protos of each.
const PARTS: [(&str, &str, &[&str]); 11] = [
    (
        "crates/gateways/http/src/grpc/generated",
        PACKAGE,
        &["buckets", "channels", "cluster", "options", "services", "watch"],
    ),
    ("crates/apps/routes/src/kv/grpc/generated", PACKAGE, &["kv"]),
    ("crates/apps/routes/src/txn/grpc/generated", PACKAGE, &["txn"]),
    ("crates/apps/routes/src/limiter/grpc/generated", PACKAGE, &["limits"]),
    ("crates/apps/routes/src/lock/grpc/generated", PACKAGE, &["locks"]),
    ("crates/apps/routes/src/queue/grpc/generated", PACKAGE, &["queues"]),
    ("crates/apps/routes/src/names/grpc/generated", PACKAGE, &["names"]),
    ("crates/apps/routes/src/logs/grpc/generated", PACKAGE, &["logs"]),
    ("crates/apps/routes/src/envoy/generated", "envoy.service.ratelimit.v3", &["rls"]),
    ("crates/apps/routes/src/compatibility/dht/generated", "dht", &["dht"]),
    ("crates/apps/routes/src/compatibility/registry/generated", "registry", &["registry"]),
];
/// The message that all parts share, and its Rust type outside of the first part.
const SHARED: (&str, &str) = (".slipring.v1.Options", "::slipring_http::grpc::Options");

/// Fails if a proto belongs to no part.
pub(crate) fn check_parts() -> Result<()> {
    let own = PARTS.iter().filter(|(_, package, _)| *package == PACKAGE);
    let parts: usize = own.map(|(.., names)| names.len()).sum();
    if fs::read_dir(root().join(PROTOS)).context(PROTOS)?.count() != parts {
        bail!("a file of {PROTOS} is missing in `PARTS` of proto.rs");
    }
    Ok(())
}

/// Each generated file, and its content.
pub(crate) fn generate() -> Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut files = Vec::new();
    for (folder, package, names) in PARTS {
        let (code, descriptors) = generate_part(package, names)?;
        let version = package.rsplit('.').next().unwrap_or(package);
        let file = root().join(folder).join(version);
        files.extend([(file.with_extension("rs"), code), (file.with_extension("bin"), descriptors)]);
    }
    Ok(files)
}

/// The code and the descriptors of some protos of a package.
fn generate_part(package: &str, names: &[&str]) -> Result<(Vec<u8>, Vec<u8>)> {
    let place = package.replace('.', "/");
    let paths: Vec<String> = names.iter().map(|name| format!("{place}/{name}.proto")).collect();
    let mut compiler = protox::Compiler::new([root().join("proto")])?;
    compiler.include_source_info(true).include_imports(true).open_files(&paths)?;
    let mut descriptors = compiler.file_descriptor_set();
    let folder = tempfile::tempdir()?;
    let is_in_gateway = names.contains(&"options");
    let gateway = if is_in_gateway { "crate::grpc::method_table" } else { "::slipring_http::grpc" };
    let mut settings = prost_build::Config::new();
    settings.bytes(["."]).out_dir(folder.path()).service_generator(Box::new(ServiceTraits { gateway }));
    if !is_in_gateway {
        settings.extern_path(SHARED.0, SHARED.1);
    }
    settings.compile_fds(descriptors.clone())?;
    let code = fs::read_to_string(folder.path().join(format!("{package}.rs")))?;
    for file in &mut descriptors.file {
        file.source_code_info = None;
    }
    let title = format!(
        "//! Messages and services of `proto/{place}`, made by `cargo xtask fix`; change the protos instead.\n"
    );
    Ok((formatted(&format!("{title}{HEADER}{code}"))?, descriptors.encode_to_vec()))
}

/// The code as `cargo fmt` would leave it.
fn formatted(code: &str) -> Result<Vec<u8>> {
    let settings = root().join("rustfmt.toml");
    let mut child = Command::new("rustfmt")
        .args([Path::new("--edition"), Path::new("2024"), Path::new("--config-path"), &settings])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("rustfmt cannot be run; is it installed?")?;
    child.stdin.take().expect("it was asked for").write_all(code.as_bytes())?;
    let output = child.wait_with_output()?;
    if !output.status.success() {
        bail!("rustfmt failed on the generated code: {}", output.status);
    }
    Ok(output.stdout)
}
