//! The clients of blobs, one on each host. They share a few names.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use futures::future::BoxFuture;
use slipring_blobs::{Attributes, BlobBucket, BlobError, Blobs, Condition, DEFAULT_BUCKET, Settings};
use slipring_model::{BucketPolicy, ErrorKind};
use slipring_node::Builder;
use tokio::time::sleep;

use super::disks::{Disk, Disks};
use super::history::History;
use crate::guest::{Guest, GuestClient};
use crate::violation::Violation;
use crate::world::World;

const NAMES: u8 = 6;
/// More than one batch of a code with two data shards.
const LARGE_BYTES: usize = 1_100_000;

pub(super) struct Clients {
    pub(super) history: History,
    pub(super) disks: Arc<Disks>,
    is_open: AtomicBool,
}

impl Clients {
    pub(super) fn new(hosts: usize) -> Self {
        Self {
            history: History::default(),
            disks: Arc::new(Disks::new(hosts)),
            is_open: AtomicBool::new(false),
        }
    }

    pub(super) fn open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    pub(super) fn stop(&self) {
        self.is_open.store(false, Ordering::Relaxed);
    }

    /// Gives a process its client, once its node has started.
    pub(super) fn start_on(self: &Arc<Self>, world: &mut World, host: usize) {
        let lacks_client = world.host(host).process.as_ref().is_some_and(|process| !process.has_clients);
        let is_due = lacks_client && self.is_open.load(Ordering::Relaxed);
        let Some(node) = is_due.then(|| world.node(host)).flatten() else { return };
        let seed =
            world.seed.wrapping_mul(1_009).wrapping_add(host as u64 * 10_007 + world.host(host).lives());
        let client = GuestClient::new(node, format!("client-{host}"), seed, Arc::clone(&world.workload));
        world.host(host).process.iter_mut().for_each(|process| process.has_clients = true);
        world.spawn_on(host, Arc::clone(self).work(client));
    }

    pub(super) async fn read_all(self: Arc<Self>, blobs: Arc<Blobs>) -> Result<(), String> {
        let bucket = blobs.bucket(DEFAULT_BUCKET).ok_or("the bucket is missing")?;
        for name in 0..NAMES {
            self.read(&bucket, name, 0).await.map_err(|error| format!("blob {name}: {error}"))?;
        }
        Ok(())
    }

    /// The pause is longer than that between two sweeps.
    pub(super) async fn upload_slowly(self: Arc<Self>, blobs: Arc<Blobs>) -> Result<(), String> {
        let bucket = blobs.bucket(DEFAULT_BUCKET).ok_or("the bucket is missing")?;
        let content = content(&mut Rng::with_seed(0), 2 * LARGE_BYTES);
        self.change(0, Some(content.clone()), upload(&bucket, 0, content, Duration::from_secs(33)))
            .await
            .map_err(|error| error.to_string())
    }

    async fn request(&self, bucket: &BlobBucket, rng: &mut Rng) -> (&'static str, Result<(), BlobError>) {
        let (name, choice) = (rng.u8(..NAMES), rng.u8(..20));
        let bytes = match rng.u8(..16) {
            0 => LARGE_BYTES,
            1..=3 => rng.usize(..2_000),
            4..=6 => rng.usize(4_000..65_530),
            _ => rng.usize(65_530..140_000),
        };
        match choice {
            0 => (
                "blobs deleted",
                self.change(name, None, async { bucket.delete(vec![name], Condition::None).await.map(drop) })
                    .await,
            ),
            1 => {
                let content = content(rng, bytes);
                (
                    "blobs of parts written",
                    self.change(name, Some(content.clone()), upload_parts(bucket, name, content)).await,
                )
            }
            2..=7 => {
                let (content, pause) = (content(rng, bytes), Duration::from_millis(rng.u64(..400)));
                (
                    "blobs written",
                    self.change(name, Some(content.clone()), upload(bucket, name, content, pause)).await,
                )
            }
            _ => (
                "blobs read",
                self.read(bucket, name, if rng.bool() { 0 } else { rng.usize(..100_000) }).await,
            ),
        }
    }

    async fn change(
        &self,
        name: u8,
        content: Option<Bytes>,
        work: impl Future<Output = Result<(), BlobError>>,
    ) -> Result<(), BlobError> {
        let (change, result) = (self.history.begin(name, content), work.await);
        if !is_of_kind(&result, ErrorKind::OutcomeUnknown) {
            self.history.end(change, result.is_ok());
        }
        result
    }

    async fn read(&self, bucket: &BlobBucket, name: u8, skipped: usize) -> Result<(), BlobError> {
        let began = self.history.now();
        let Some(blob) = bucket.open(vec![name]).await? else {
            self.history.read((name, began), skipped, None);
            return Ok(());
        };
        let (mut reader, mut found) = (blob.read(skipped as u64..u64::MAX), Vec::new());
        while let Some(bytes) = reader.next().await? {
            found.extend_from_slice(&bytes);
        }
        self.history.read((name, began), skipped, Some(&found));
        Ok(())
    }
}

impl Guest for Clients {
    fn install(&self, builder: Builder) -> Builder {
        let disk = Arc::new(Disk { all: Arc::clone(&self.disks), host: OnceLock::new() });
        let (named, mut settings) = (Arc::clone(&disk), Settings::default());
        settings.repair_after = Duration::from_secs(1);
        let builder = builder.on_start(move |node| {
            named.host.get_or_init(|| {
                node.addresses().name.trim_start_matches("host-").parse().expect("the name of a host")
            });
        });
        slipring_blobs::install(slipring_logs::install(builder), disk, settings)
    }

    fn policy(&self) -> BucketPolicy {
        BucketPolicy::strong()
    }

    fn work(self: Arc<Self>, mut client: GuestClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            while self.is_open.load(Ordering::Relaxed) {
                if let Some(bucket) =
                    Blobs::of(&client.node).ok().and_then(|blobs| blobs.bucket(DEFAULT_BUCKET))
                {
                    let (kind, result) = self.request(&bucket, &mut client.rng).await;
                    client.journal.note(format_args!("{}: {kind}: {result:?}", client.name));
                    client
                        .journal
                        .count(if result.is_ok() { kind } else { "requests on blobs that failed" }, 1);
                    if is_of_kind(&result, ErrorKind::Corrupt) || is_of_kind(&result, ErrorKind::Internal) {
                        self.history.fail("no_lost_blob", format!("{}: {result:?}", client.name));
                    }
                }
                sleep(Duration::from_millis(client.rng.u64(20..400))).await;
            }
        })
    }

    fn close(&self) {
        self.stop();
    }

    fn finish(self: Arc<Self>, client: GuestClient) -> BoxFuture<'static, bool> {
        Box::pin(async move {
            let Ok(blobs) = Blobs::of(&client.node) else { return false };
            self.read_all(blobs).await.is_ok()
        })
    }

    fn requests(&self) -> usize {
        self.history.events()
    }

    fn check(&self) -> Result<(), Violation> {
        self.history.check()
    }
}

/// Pauses before the last bytes, so that faults meet open uploads.
async fn upload(bucket: &BlobBucket, name: u8, mut content: Bytes, pause: Duration) -> Result<(), BlobError> {
    let mut writer = bucket.writer(vec![name])?;
    writer.write(content.split_to(content.len() / 100 * 99)).await?;
    sleep(pause).await;
    writer.write(content).await?;
    writer.finish(Attributes::default(), Condition::None).await.map(drop)
}

async fn upload_parts(bucket: &BlobBucket, name: u8, mut content: Bytes) -> Result<(), BlobError> {
    let (upload, mut parts) = (bucket.begin_upload(vec![name], Attributes::default()).await?, Vec::new());
    for (number, part) in (1..).zip([content.split_to(content.len() / 3), content]) {
        let mut writer = bucket.part_writer(vec![name], upload, number).await?;
        writer.write(part).await?;
        parts.push((number, writer.finish(Attributes::default(), Condition::None).await?.attributes.etag));
    }
    bucket.complete((vec![name], upload), parts, Attributes::default(), Condition::None).await.map(drop)
}

pub(super) fn content(rng: &mut Rng, bytes: usize) -> Bytes {
    let mut content = vec![0; bytes];
    rng.fill(&mut content);
    content.into()
}

fn is_of_kind(result: &Result<(), BlobError>, kind: ErrorKind) -> bool {
    matches!(result, Err(BlobError::Other(error)) if error.kind == kind)
}
