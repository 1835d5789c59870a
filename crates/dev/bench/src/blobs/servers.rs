//! Starts the servers of an S3 system on the loopback address, with one empty bucket.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use serde_json::Value;
use tempfile::TempDir;
use xtask::shell::{output, root};
use xtask::tools;

use super::bucket::{Bucket, NAME, REGION};
use crate::nodes::start_cluster_with;
use crate::processes::Processes;

const NODES: usize = 6;
/// The access key for MinIO and Garage, in the form that Garage needs.
const KEY_ID: &str = "GK000000000000000000000001";
const SECRET: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
/// The time limit for a start, and the interval of the attempts to use it.
const PATIENCE: Duration = Duration::from_secs(120);
const INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum System {
    Slipring,
    /// One process with six folders. In a container, MinIO refuses to form a cluster on the loopback address.
    Minio,
    Garage,
}

pub(super) struct Servers {
    pub(super) title: String,
    pub(super) bucket: Bucket,
    // The processes must end before their folder is removed, so they come first.
    pub(super) processes: Processes,
    _folder: TempDir,
}

impl System {
    pub(super) const ALL: [Self; 3] = [Self::Slipring, Self::Minio, Self::Garage];
}

impl Servers {
    pub(super) fn start(system: System, binary: &str) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("slipring-bench-blobs-").tempdir()?;
        let mut processes = Processes::default();
        let (title, bucket) = match system {
            System::Slipring => slipring(binary, folder.path(), &mut processes)?,
            System::Minio => minio(folder.path(), &mut processes)?,
            System::Garage => garage(folder.path(), &mut processes)?,
        };
        retry(|| bucket.put("first", 1))?;
        Ok(Self { title, bucket, processes, _folder: folder })
    }
}

fn slipring(binary: &str, folder: &Path, processes: &mut Processes) -> Result<(String, Bucket)> {
    let nodes = start_cluster_with(&[binary.to_owned()], folder, NODES, &["--s3-port", "0"], processes)?;
    let node = nodes.first().context("six were started")?;
    let key =
        output(binary, &["--node", &format!("http://{}", node.http), "user", "key", "default", "--json"])?;
    let key: Value = serde_json::from_str(&key)?;
    let field = |name| key.get(name).and_then(Value::as_str).context("the command prints the key");
    let address = node.s3.as_deref().context("the node serves no S3")?;
    let bucket = Bucket::new(address, field("access_key_id")?, field("secret_access_key")?)?;
    bucket.create()?;
    Ok(("Slipring, 6 nodes".to_owned(), bucket))
}

fn minio(folder: &Path, processes: &mut Processes) -> Result<(String, Bucket)> {
    let program = tools::minio().and_then(|()| installed("minio"))?;
    let address = free_addresses(1)?.concat();
    let mut command = Command::new(program);
    command.args(["server", "--quiet", "--address", &address]).env_clear().env("HOME", folder);
    command.args((0..NODES).map(|index| folder.join(format!("drive-{index}"))));
    command.envs([("MINIO_ROOT_USER", KEY_ID), ("MINIO_ROOT_PASSWORD", SECRET)]);
    command.envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")));
    // This is MinIO's setting for tests, in which all folders are on the disk of the system.
    command.env("MINIO_CI_CD", "1").env("MINIO_STORAGE_CLASS_STANDARD", "EC:2");
    spawn(&mut command, &folder.join("log"), processes)?;
    let bucket = Bucket::new(&address, KEY_ID, SECRET)?;
    retry(|| bucket.create())?;
    Ok((format!("MinIO {}, 1 node with 6 folders", version("minio", "minio-server-")?), bucket))
}

fn garage(folder: &Path, processes: &mut Processes) -> Result<(String, Bucket)> {
    let (program, addresses) =
        (tools::garage().and_then(|()| installed("garage"))?, free_addresses(2 * NODES)?);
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
        spawn(&mut command, &folder.join(format!("log-{index}")), processes)?;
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
    Ok((format!("Garage {}, 6 nodes", version("garage", "garage-")?), bucket))
}

fn installed(name: &str) -> Result<PathBuf> {
    let program = root().join(format!("target/tools/{name}/bin/{name}"));
    ensure!(program.exists(), "{name} is missing; install micromamba, or leave it out with --only");
    Ok(program)
}

/// The version in the name of the package that is installed.
fn version(name: &str, package: &str) -> Result<String> {
    let mut files = std::fs::read_dir(root().join(format!("target/tools/{name}/conda-meta")))?.flatten();
    let of = |file: std::fs::DirEntry| {
        Some(file.file_name().to_str()?.strip_prefix(package)?.split('-').next()?.to_owned())
    };
    files.find_map(of).with_context(|| format!("{name} has no version"))
}

fn spawn(command: &mut Command, log: &Path, processes: &mut Processes) -> Result<()> {
    let log = File::create(log)?;
    processes.add(command.stdout(log.try_clone()?).stderr(log).spawn()?);
    Ok(())
}

fn free_addresses(count: usize) -> Result<Vec<String>> {
    let listeners = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
}

/// Repeats a step while the servers start.
fn retry<T>(step: impl Fn() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match step() {
            Err(_) if began.elapsed() < PATIENCE => std::thread::sleep(INTERVAL),
            done => return done,
        }
    }
}
