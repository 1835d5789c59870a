//! The commands for blobs.

mod sample;
mod status;

use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::{Value, json};
use slipring_apps::blobs::{DEFAULT_BUCKET, Hash, NAME_BYTES_MAX};
use slipring_client::output::{note, say, visible};

use super::{Answer, Client, at, escape, plain};

pub(super) use status::tell;

/// The most bytes of a response that is no blob.
const ANSWER_BYTES_MAX: u64 = 1024 * 1024;
const BUFFER_BYTES: usize = 256 * 1024;

#[derive(Subcommand)]
pub(crate) enum BlobCommand {
    /// Store a file under a name, and print its root.
    ///
    /// The blob appears whole or not at all, and replaces an earlier one.
    Put {
        /// The file, or - for the input.
        file: PathBuf,
        #[command(flatten)]
        blob: Named,
        /// The content type with which HTTP and S3 serve it.
        #[arg(long, value_name = "TYPE")]
        content_type: Option<String>,
        /// Fail if the name has a blob.
        #[arg(long)]
        if_absent: bool,
    },
    /// Write a blob to a file.
    ///
    /// The file appears only when it is whole. The exit code is 1 if the name has no blob.
    Get {
        #[command(flatten)]
        blob: Named,
        /// The file, or - for the output.
        file: PathBuf,
    },
    /// List blobs in the order of their names: time, bytes and name. --json prints one line for each, with its root.
    List {
        /// The beginning of the names.
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
        /// The bucket.
        #[arg(long, default_value = DEFAULT_BUCKET)]
        bucket: String,
    },
    /// Delete a blob. Its space returns some seconds later.
    Delete(Named),
    /// Show the redundancy of the blobs, their repair, and the shards on each node.
    Status(super::Waiting),
    /// Check that a blob is available, by random chunks with their proofs.
    ///
    /// With --root, the check needs no trust in the cluster. The exit code is 1 if a chunk is missing or wrong.
    Sample {
        #[command(flatten)]
        blob: Named,
        /// The root that the blob must have, as `blob put` has printed it.
        #[arg(long, value_name = "HASH")]
        root: Option<Hash>,
        /// The number of chunks. 459 find a loss of 1 % with a chance of 99 %.
        #[arg(long, default_value_t = 459, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
        samples: u32,
    },
    /// Create a bucket of blobs. `slipring bucket delete` removes it with all its blobs.
    CreateBucket {
        /// The name of the bucket.
        name: String,
    },
}

/// A blob.
#[derive(Args)]
pub(crate) struct Named {
    /// The name of the blob: 1 to 1,024 bytes.
    pub(crate) name: String,
    /// The bucket.
    #[arg(long, default_value = DEFAULT_BUCKET)]
    pub(crate) bucket: String,
}

impl BlobCommand {
    pub(crate) fn run(self, client: &Client) -> anyhow::Result<bool> {
        match self {
            Self::Put { file, blob, content_type, if_absent } => {
                let kind = content_type.map(|kind| ("content-type", kind));
                let headers = kind.into_iter().chain(if_absent.then(|| ("if-none-match", "*".to_owned())));
                let stored = client.put_blob(&file, &blob, headers.collect())?;
                let size = HumanBytes(at(&stored, "/bytes").as_u64().unwrap_or(0));
                match client.is_json {
                    true => say!("{stored}"),
                    false => say!("stored {size} with the root {}", plain(at(&stored, "/root"))),
                }
            }
            Self::Get { blob, file } => {
                let Some(read) = client.get_blob(&blob, &file)? else { return Ok(false) };
                if client.is_json && file != Path::new("-") {
                    say!("{read}");
                }
            }
            Self::List { prefix, bucket } => list(client, &bucket, &prefix)?,
            Self::Delete(blob) => client.done(&client.ask("DELETE", &blob.path()?, None)?)?,
            Self::Status(waiting) => return status::show(client, &waiting),
            Self::Sample { blob, root, samples } => return sample::run(client, &blob.path()?, root, samples),
            Self::CreateBucket { name } => {
                client.done(&client.ask("PUT", &format!("/v1/blobs/{}", escape(&name)), None)?)?
            }
        }
        Ok(true)
    }
}

impl Named {
    fn path(&self) -> anyhow::Result<String> {
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len()) {
            bail!("the name of a blob has 1 to {NAME_BYTES_MAX} bytes, not {}", self.name.len());
        }
        Ok(format!("/v1/blobs/{}/{}", escape(&self.bucket), escape(&self.name)))
    }
}

impl Client {
    /// Returns the description of the stored blob.
    pub(crate) fn put_blob(
        &self,
        file: &Path,
        blob: &Named,
        headers: Vec<(&'static str, String)>,
    ) -> anyhow::Result<Value> {
        let (source, size): (Box<dyn Read + Send>, _) = match file == Path::new("-") {
            true => (Box::new(io::stdin()), None),
            false => {
                let opened = File::open(file).with_context(|| format!("cannot open {}", file.display()))?;
                let size = opened.metadata().ok().filter(std::fs::Metadata::is_file).map(|found| found.len());
                (Box::new(opened), size)
            }
        };
        // A node that refuses a large body may close the connection before the command has read the reason.
        let (path, known) = (blob.path()?, format!("{}?extents=true", blob.path()?));
        let refusal = || {
            self.ask("GET", &known, None).ok().filter(|answer| answer.status >= 300 && answer.status != 404)
        };
        let bar = self.byte_bar("storing", size);
        let sent = self.port.transfer(("PUT", &path), &headers, Some(Box::new(bar.wrap_read(source))));
        bar.finish_and_clear();
        let (head, body) =
            sent.map_err(|error| refusal().map_or(error, |answer| anyhow::anyhow!(answer.error())))?;
        self.answer_of(head.status.as_u16(), body)?.json()
    }

    /// Returns the size and the root, or `None` if the name has no blob.
    pub(crate) fn get_blob(&self, blob: &Named, file: &Path) -> anyhow::Result<Option<Value>> {
        let (head, body) = self.port.transfer(("GET", &blob.path()?), &[], None)?;
        if head.status != 200 {
            let answer = self.answer_of(head.status.as_u16(), body)?;
            if answer.status != 404 {
                bail!(answer.error());
            }
            note!("slipring: {}", answer.error());
            return Ok(None);
        }
        let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
        let bar = self.byte_bar("reading", header("content-length").and_then(|size| size.parse().ok()));
        let copy = |to: &mut dyn Write| {
            let mut to = BufWriter::with_capacity(BUFFER_BYTES, to);
            io::copy(&mut bar.wrap_read(body), &mut to).and_then(|bytes| to.flush().map(|()| bytes))
        };
        let bytes = match file == Path::new("-") {
            true => copy(&mut io::stdout().lock())
                .or_else(|error| if error.kind() == io::ErrorKind::BrokenPipe { Ok(0) } else { Err(error) }),
            false => write_whole(file, copy),
        };
        let bytes = bytes.with_context(|| format!("cannot copy the blob to {}", file.display()))?;
        Ok(Some(json!({ "name": blob.name, "bytes": bytes, "root": header("slipring-root") })))
    }

    fn answer_of(&self, status: u16, response: impl Read) -> anyhow::Result<Answer> {
        let mut body = Vec::new();
        response.take(ANSWER_BYTES_MAX).read_to_end(&mut body)?;
        self.port.check_tls(status, &body).map(|()| Answer { status, body })
    }

    fn byte_bar(&self, action: &'static str, size: Option<u64>) -> ProgressBar {
        let template = match size {
            Some(_) => "{msg} {bar:30} {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left",
            None => "{msg} {spinner} {bytes}, {bytes_per_sec}",
        };
        self.bar(template, size.unwrap_or(0)).with_message(action)
    }

    fn bar(&self, template: &str, length: u64) -> ProgressBar {
        let bar = if self.is_json { ProgressBar::hidden() } else { ProgressBar::new(length) };
        bar.with_style(ProgressStyle::with_template(template).expect("the templates are valid"))
            .with_finish(ProgressFinish::AndClear)
    }
}

/// Replaces a file in one step. A device or a pipe is written directly.
fn write_whole(file: &Path, write: impl FnOnce(&mut dyn Write) -> io::Result<u64>) -> io::Result<u64> {
    use std::os::unix::fs::PermissionsExt;

    let before = file.metadata().ok();
    if before.as_ref().is_some_and(|found| !found.is_file()) {
        return write(&mut File::options().write(true).open(file)?);
    }
    // A link keeps pointing at its file.
    let file = file.canonicalize().unwrap_or_else(|_| file.to_owned());
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let permissions = before.map_or_else(|| PermissionsExt::from_mode(0o666), |found| found.permissions());
    let mut partial =
        tempfile::Builder::new().prefix(".slipring-").permissions(permissions).tempfile_in(folder)?;
    let bytes = write(&mut partial)?;
    partial.as_file().sync_all()?;
    partial.persist(&file).map(|_| bytes).map_err(|failure| failure.error)
}

fn list(client: &Client, bucket: &str, prefix: &str) -> anyhow::Result<()> {
    let mut cursor = Some(String::new());
    while let Some(from) = cursor {
        let path = format!("/v1/blobs/{}?prefix={}&cursor={}", escape(bucket), escape(prefix), escape(&from));
        let page = client.ask_json("GET", &path, None)?;
        for blob in at(&page, "/blobs").as_array().into_iter().flatten() {
            let modified = std::time::UNIX_EPOCH
                + std::time::Duration::from_millis(at(blob, "/modified_ms").as_u64().unwrap_or(0));
            let (time, name) =
                (humantime::format_rfc3339_seconds(modified), visible(&plain(at(blob, "/name"))));
            match client.is_json {
                true => say!("{blob}"),
                false => say!("{time} {:>13} {name}", plain(at(blob, "/bytes"))),
            }
        }
        cursor = at(&page, "/cursor").as_str().map(str::to_owned);
    }
    Ok(())
}
