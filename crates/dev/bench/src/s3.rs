//! A client of one S3 bucket. It makes the bytes of an object from its key, so it can check them and needs no file.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Read;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rusty_s3::{Credentials, S3Action, UrlStyle};
use ureq::{Agent, SendBody};

pub(crate) const NAME: &str = "measured";
pub(crate) const REGION: &str = "us-east-1";
/// The life of a signed URL, and the time limit of its request.
const PATIENCE: Duration = Duration::from_secs(1_800);
/// An object repeats so many random bytes. No block size of a server divides the number, so no two blocks are equal.
const PERIOD_BYTES: u64 = 1_000_003;

pub(crate) struct Bucket {
    agent: Agent,
    bucket: rusty_s3::Bucket,
    credentials: Credentials,
}

/// The bytes of an object.
struct Content {
    period: Vec<u8>,
    at: usize,
}

impl Bucket {
    pub(crate) fn new(address: &str, key_id: &str, secret: &str) -> Result<Self> {
        let config = Agent::config_builder().proxy(None).timeout_global(Some(PATIENCE));
        Ok(Self {
            agent: config.max_idle_connections(16).max_idle_connections_per_host(16).build().into(),
            bucket: rusty_s3::Bucket::new(
                format!("http://{address}").parse()?,
                UrlStyle::Path,
                NAME,
                REGION,
            )?,
            credentials: Credentials::new(key_id, secret),
        })
    }

    pub(crate) fn create(&self) -> Result<()> {
        self.agent.put(self.bucket.create_bucket(&self.credentials).sign(PATIENCE).as_str()).send_empty()?;
        Ok(())
    }

    pub(crate) fn put(&self, key: &str, bytes: u64) -> Result<()> {
        let url = self.bucket.put_object(Some(&self.credentials), key).sign(PATIENCE);
        let body = SendBody::from_owned_reader(Content::of(key, bytes).take(bytes));
        self.agent
            .put(url.as_str())
            .header("content-length", bytes)
            .send(body)
            .with_context(|| format!("PUT {key}"))?;
        Ok(())
    }

    pub(crate) fn get(&self, key: &str, bytes: u64) -> Result<()> {
        let url = self.bucket.get_object(Some(&self.credentials), key).sign(PATIENCE);
        let mut body = self
            .agent
            .get(url.as_str())
            .call()
            .with_context(|| format!("GET {key}"))?
            .into_body()
            .into_reader();
        let (mut content, mut left) = (Content::of(key, bytes), bytes);
        let (mut read, mut expected) = (Vec::new(), Vec::new());
        while left > 0 {
            let step = left.min(PERIOD_BYTES);
            for (source, buffer) in [(&mut body as &mut dyn Read, &mut read), (&mut content, &mut expected)] {
                buffer.resize(step as usize, 0);
                source.read_exact(buffer)?;
            }
            ensure!(read == expected, "{key} has wrong bytes");
            left -= step;
        }
        ensure!(body.read(&mut [0])? == 0, "{key} is too long");
        Ok(())
    }
}

impl Content {
    fn of(key: &str, bytes: u64) -> Self {
        let (mut seed, mut period) = (DefaultHasher::new(), vec![0; bytes.min(PERIOD_BYTES) as usize]);
        key.hash(&mut seed);
        fastrand::Rng::with_seed(seed.finish()).fill(&mut period);
        Self { period, at: 0 }
    }
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let count = self.period.get(self.at..).unwrap_or_default().read(buffer)?;
        self.at = (self.at + count) % self.period.len().max(1);
        Ok(count)
    }
}
