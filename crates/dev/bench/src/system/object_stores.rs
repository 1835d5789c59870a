//! MinIO and Garage, with one empty bucket.

use std::net::TcpListener;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::Server;
use crate::processes::retry;
use crate::s3::{Bucket, NAME, REGION};

/// The access key for MinIO and Garage, in the form that Garage needs.
const KEY_ID: &str = "GK000000000000000000000001";
const SECRET: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// One process with a folder for each node. In a container, MinIO does not form a cluster on the loopback address.
pub(super) fn start_minio(server: &mut Server) -> Result<()> {
    let program = server.system.program.clone();
    let folder = &server.folder().to_owned();
    let address = free_addresses(1)?.concat();
    let mut command = Command::new(program);
    command.args(["server", "--quiet", "--address", &address]).env_clear().env("HOME", folder);
    command.args((0..server.setup.nodes).map(|index| folder.join(format!("drive-{index}"))));
    command.envs([("MINIO_ROOT_USER", KEY_ID), ("MINIO_ROOT_PASSWORD", SECRET)]);
    command.envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")));
    // This is MinIO's setting for tests, in which all folders are on the disk of the system.
    command.env("MINIO_CI_CD", "1").env("MINIO_STORAGE_CLASS_STANDARD", "EC:2");
    server.spawn(&mut command)?;
    let bucket = Bucket::new(&address, KEY_ID, SECRET)?;
    retry(|| bucket.create())?;
    server.s3_bucket = Some(bucket);
    Ok(())
}

pub(super) fn start_garage(server: &mut Server) -> Result<()> {
    let program = server.system.program.clone();
    let folder = &server.folder().to_owned();
    let addresses = free_addresses(2 * server.setup.nodes)?;
    let config = |index: usize| format!("{}/garage-{index}.toml", folder.display());
    let ask = |index, words: &[&str]| {
        let done = Command::new(&program).args(["-c", &config(index)]).args(words).env_clear().output()?;
        ensure!(
            done.status.success(),
            "garage {}: {}",
            words.join(" "),
            String::from_utf8_lossy(&done.stderr)
        );
        Ok(String::from_utf8(done.stdout)?)
    };
    for (index, [s3, rpc]) in addresses.as_chunks().0.iter().enumerate() {
        let own = folder.join(index.to_string()).display().to_string();
        let settings = format!(
            "metadata_dir = '{own}/meta'\ndata_dir = '{own}/data'\nmetadata_fsync = true\ndata_fsync = true\nreplication_factor = 3\n\
             compression_level = 'none'\nrpc_bind_addr = '{rpc}'\nrpc_public_addr = '{rpc}'\nrpc_secret = '{SECRET}'\n\
             [s3_api]\napi_bind_addr = '{s3}'\ns3_region = '{REGION}'\n"
        );
        std::fs::write(config(index), settings)?;
        let mut command = Command::new(&program);
        command.args(["-c", &config(index), "server"]).env_clear().env("RUST_LOG", "warn");
        server.spawn(&mut command)?;
        let node = retry(|| ask(index, &["node", "id", "--quiet"]))?;
        if index > 0 {
            retry(|| ask(0, &["node", "connect", node.trim()]))?;
        }
        let id = node.split('@').next().unwrap_or_default();
        retry(|| ask(0, &["layout", "assign", "--zone", &index.to_string(), "--capacity", "10G", id]))?;
    }
    ask(0, &["layout", "apply", "--version", "1"])?;
    retry(|| ask(0, &["key", "import", "--yes", KEY_ID, SECRET]))?;
    retry(|| ask(0, &["bucket", "create", NAME]))?;
    retry(|| ask(0, &["bucket", "allow", "--read", "--write", NAME, "--key", KEY_ID]))?;
    let bucket = Bucket::new(addresses.first().context("six were started")?, KEY_ID, SECRET)?;
    server.s3_bucket = Some(bucket);
    Ok(())
}

fn free_addresses(count: usize) -> Result<Vec<String>> {
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}
