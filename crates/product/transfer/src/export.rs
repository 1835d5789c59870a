//! `slipring export`: scans buckets into JSON lines or an RDB file, while clients go on.
//!
//! Invariant: a file has its name only when it is complete and on the disk.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use slipring_client::output::{harmless, note, say};
use slipring_formats::rdb::{FileWriter, Piece, Record, Value};
use slipring_interchange::{json, quoted};

use crate::buckets::Buckets;
use crate::cluster::Cluster;
use crate::fetch::{Fetched, Fetcher, Scan};
use crate::file::{BUFFER_BYTES, temporary};
use crate::progress::Progress;
use crate::report::Report;
use crate::server::Server;

/// The options of an export.
#[derive(clap::Args)]
pub struct Export {
    /// The file to write, or - for the output.
    #[arg(value_name = "FILE", default_value = "-")]
    file: PathBuf,
    /// The bucket, which becomes database 0, or DATABASE=NAME for another database. May be repeated.
    #[arg(long, value_name = "NAME", default_value = "default")]
    bucket: Vec<String>,
    /// The format. By default, rdb if the name of the file ends in .rdb, and otherwise json.
    #[arg(long)]
    format: Option<Format>,
    /// The Redis address of a node. May be repeated. By default, the node at --node tells the addresses of all nodes.
    #[arg(long, value_name = "ADDR")]
    redis: Vec<String>,
    /// Only the keys of a global bucket with writes of this cluster that other clusters may lack, as after its removal from the
    /// federation. A deleted key appears as an empty string that expired in 2001.
    #[arg(long)]
    unsent: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// One JSON object on each line.
    Json,
    /// A snapshot that Redis loads.
    Rdb,
}

/// The keys of a bucket that are exported.
#[derive(Clone, Copy)]
enum Selection<'c> {
    All,
    Unsent(&'c dyn Cluster),
}

/// The writer of a format.
enum Sink<'f> {
    Json(BufWriter<&'f File>),
    /// JSON without the characters that could control a terminal.
    Terminal(&'f File),
    Rdb(Box<FileWriter<BufWriter<&'f File>, File>>),
}

impl Export {
    /// Writes the buckets to the file. `limit` is the timeout of each reply.
    pub fn run(&self, client: &dyn Cluster, limit: Duration, is_json: bool) -> anyhow::Result<()> {
        let (began, buckets) = (Instant::now(), Buckets::find(client, &self.bucket, None)?);
        let mut fetcher = Fetcher::new(Server::cluster(client, &self.redis, limit)?)?;
        let selection = if self.unsent { Selection::Unsent(client) } else { Selection::All };
        let mut write = |file: &File| {
            let mut sink = Sink::new(file, self.format())?;
            let report = export(
                &mut fetcher,
                &buckets,
                selection,
                &mut sink,
                &Progress::new(is_json || file.is_terminal()),
            )?;
            sink.finish().map(|()| report)
        };
        if self.file == Path::new("-") {
            return match write(&io::stdout().as_fd().try_clone_to_owned()?.into()) {
                Err(error) if error.downcast_ref().is_some_and(is_closed_pipe) => Ok(()),
                written => written.map(drop).context("the export is incomplete"),
            };
        }
        let report = into_file(&self.file, write)
            .with_context(|| format!("cannot export to {}", self.file.display()))?;
        let seconds = began.elapsed().as_secs_f64();
        match is_json {
            true => say!(
                "{}",
                serde_json::json!({ "keys": report.keys, "libraries": report.libraries, "seconds": seconds })
            ),
            false => say!(
                "exported {} of {} to {} in {seconds:.1} s",
                report.summary(),
                buckets.names(),
                self.file.display()
            ),
        }
        Ok(())
    }

    fn format(&self) -> Format {
        let is_rdb = self.file.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("rdb"));
        self.format.unwrap_or(if is_rdb { Format::Rdb } else { Format::Json })
    }
}

impl<'f> Sink<'f> {
    fn new(file: &'f File, format: Format) -> anyhow::Result<Self> {
        let buffered = BufWriter::with_capacity(BUFFER_BYTES, file);
        Ok(match (format, file.is_terminal()) {
            (Format::Json, false) => Self::Json(buffered),
            (Format::Json, true) => Self::Terminal(file),
            (Format::Rdb, false) => Self::Rdb(Box::new(FileWriter::new(buffered, temporary()?))),
            (Format::Rdb, true) => bail!("an RDB file is not for a terminal; name a file"),
        })
    }

    fn write(&mut self, record: Record) -> io::Result<()> {
        match (self, record) {
            (Self::Json(output), record) => json::write(output, record),
            (Self::Terminal(output), record) => {
                let mut line = Vec::new();
                json::write(&mut line, record)?;
                output.write_all(harmless(&String::from_utf8_lossy(&line)).as_bytes())
            }
            (Self::Rdb(writer), Record::Piece(piece)) => writer.piece(&piece),
            (Self::Rdb(writer), Record::Library(code)) => writer.library(&code),
            (Self::Rdb(_), Record::Skipped { key, .. }) => {
                Err(io::Error::other(format!("{} has no value", quoted(&key))))
            }
        }
    }

    fn finish(self) -> anyhow::Result<()> {
        match self {
            Self::Json(mut output) => Ok(output.flush()?),
            Self::Terminal(_) => Ok(()),
            Self::Rdb(writer) => Ok(writer.finish()?.flush()?),
        }
    }
}

/// A scan of a bucket gives each key once, and so does a scan of a key with its members. Redis refuses a file with duplicates.
fn export(
    fetcher: &mut Fetcher,
    buckets: &Buckets,
    selection: Selection,
    sink: &mut Sink,
    progress: &Progress,
) -> anyhow::Result<Report> {
    let counts = buckets.all().map(|(_, bucket)| fetcher.server.key_count(bucket.number));
    progress.keys("exporting", counts.sum::<anyhow::Result<u64>>()?);
    let libraries = libraries(fetcher, buckets)?;
    let (mut report, mut has_expiring_fields) =
        (Report { libraries: libraries.len() as u64, ..Report::default() }, false);
    libraries.into_iter().try_for_each(|code| sink.write(Record::Library(code)))?;
    for (database, bucket) in buckets.all() {
        let mut write_page = |fetcher: &mut Fetcher, keys: &[Bytes]| {
            fetcher.fetch(bucket.number, keys, &mut |fetched| match fetched {
                Fetched::Record(Record::Piece(piece)) => {
                    report.keys += u64::from(piece.is_last);
                    has_expiring_fields |=
                        matches!(&piece.value, Value::Hash(fields) if fields.iter().any(|field| field.expires_at.is_some()));
                    Ok(sink.write(Record::Piece(Piece { database, ..piece }))?)
                }
                Fetched::Record(other) => Ok(sink.write(other)?),
                Fetched::Absent(key) if matches!(selection, Selection::Unsent(_)) => {
                    report.keys += 1;
                    Ok(sink.write(deleted(database, key))?)
                }
                Fetched::Absent(_) => Ok(()),
            })?;
            progress.0.inc(keys.len() as u64);
            anyhow::Ok(())
        };
        match selection {
            Selection::All => {
                let mut scan = Scan::new();
                while let Some(keys) = scan.next(&mut fetcher.server, bucket.number)? {
                    write_page(fetcher, &keys)?;
                }
            }
            Selection::Unsent(cluster) => {
                cluster.unsent_keys(&bucket.name, &mut |keys| write_page(fetcher, keys))?
            }
        }
    }
    if has_expiring_fields && matches!(sink, Sink::Rdb(_)) {
        progress.0.suspend(|| {
            note!("slipring: some fields of hashes expire, so only Redis 7.4 and later load this file")
        });
    }
    Ok(report)
}

/// The record of a deleted key. Neither format has deletions, but both have expired keys.
fn deleted(database: u32, key: Bytes) -> Record {
    Record::Piece(Piece {
        database,
        key,
        value: Value::String(Bytes::new()),
        // An import would take a smaller number for seconds, and refuse it.
        expires_at: Some(1_000_000_000_000),
        is_first: true,
        is_last: true,
    })
}

/// Redis has one set of libraries for all databases.
fn libraries(fetcher: &mut Fetcher, buckets: &Buckets) -> anyhow::Result<Vec<Bytes>> {
    let header = |code: &[u8]| code.split(|byte| *byte == b'\n').next().unwrap_or_default().to_vec();
    let mut all = std::collections::BTreeMap::new();
    for (_, bucket) in buckets.all().filter(|(_, bucket)| bucket.shards.is_some()) {
        for code in fetcher.libraries(bucket.number)? {
            let is_distinct = all.insert(header(&code), code.clone()).is_none_or(|other| other == code);
            ensure!(
                is_distinct,
                "two buckets differ in the library {}; export each bucket alone",
                quoted(&header(&code))
            );
        }
    }
    Ok(all.into_values().collect())
}

/// Writes under another name first, unless the path is a pipe, a device or a link. Only the owner may read the file.
fn into_file(path: &Path, write: impl FnOnce(&File) -> anyhow::Result<Report>) -> anyhow::Result<Report> {
    if path.symlink_metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return write(&OpenOptions::new().write(true).truncate(true).open(path)?);
    }
    let partial = path.with_added_extension("partial");
    // An earlier export may have left it.
    let _ = std::fs::remove_file(&partial);
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial)?;
    let written = write(&file).and_then(|report| {
        file.sync_all()?;
        std::fs::rename(&partial, path)?;
        Ok(report)
    });
    written.inspect_err(|_| drop(std::fs::remove_file(&partial)))
}

fn is_closed_pipe(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::BrokenPipe
}
