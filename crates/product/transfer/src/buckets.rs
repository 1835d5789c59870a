//! The bucket of each database, from the option `--bucket`.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use slipring_interchange::{Bucket, Misfit};

use crate::cluster::Cluster;

/// The buckets by the numbers of their databases.
pub(crate) struct Buckets {
    by_database: BTreeMap<u32, Bucket>,
    /// Whether the user has selected one database, so that the others are no misfits.
    pub(crate) ignores_others: bool,
    /// The ways in which the buckets lose keys that a source would keep.
    pub(crate) warnings: Vec<String>,
    /// The numbers of the buckets that evict keys, whose replicas differ on purpose.
    pub(crate) caches: Vec<u32>,
}

impl Buckets {
    /// Each option is `NAME` or `NUMBER=NAME`. A name alone stands for the `selected` database, or else for database 0.
    pub(crate) fn find(
        client: &dyn Cluster,
        options: &[String],
        selected: Option<u32>,
    ) -> anyhow::Result<Self> {
        let known = client.bucket_list()?;
        let mut buckets = Self {
            by_database: BTreeMap::new(),
            ignores_others: selected.is_some(),
            warnings: Vec::new(),
            caches: Vec::new(),
        };
        for option in options {
            let (database, name) = match option.split_once('=') {
                Some((number, name)) => (number.trim().parse().ok(), name.trim()),
                None => (selected.or(Some(0)), option.trim()),
            };
            let database =
                database.with_context(|| format!("--bucket {option} must be NAME or DATABASE=NAME"))?;
            let found = known.iter().find(|bucket| bucket.get("name").is_some_and(|own| own == name));
            let found = found
                .with_context(|| format!("no bucket is named \"{name}\"; see `slipring bucket list`"))?;
            buckets.add(database, name, found)?;
        }
        Ok(buckets)
    }

    pub(crate) fn of(&self, database: u32) -> Result<&Bucket, Misfit> {
        self.by_database.get(&database).ok_or(Misfit::NoBucket(database))
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (u32, &Bucket)> {
        self.by_database.iter().map(|(database, bucket)| (*database, bucket))
    }

    /// The names for a message, as in `bucket "a"`.
    pub(crate) fn names(&self) -> String {
        let names: Vec<String> = self.all().map(|(_, bucket)| format!("\"{}\"", bucket.name)).collect();
        format!("bucket{} {}", if names.len() > 1 { "s" } else { "" }, names.join(", "))
    }

    fn add(&mut self, database: u32, name: &str, found: &Value) -> anyhow::Result<()> {
        let policy =
            |field: &str| found.get("policy").and_then(|policy| policy.get(field)).unwrap_or(&Value::Null);
        ensure!(
            policy("service") == "kv",
            "bucket \"{name}\" belongs to the service {}, not to kv; `slipring backup` copies such a bucket",
            policy("service")
        );
        ensure!(self.all().all(|(_, other)| other.name != name), "--bucket names \"{name}\" twice");
        if let Some(ms) = policy("ttl_ms").as_u64() {
            self.warnings
                .push(format!("bucket \"{name}\" lets each key without an expiry expire after {ms} ms"));
        }
        let number =
            found.get("number").and_then(Value::as_u64).context("the node names no number for the bucket")?;
        let bucket = Bucket {
            name: name.to_owned(),
            number: number.try_into()?,
            shards: (policy("consistency") == "strong").then(|| policy("shards").as_u64().unwrap_or(1) as u8),
            has_siblings: policy("on_conflict") == "siblings",
        };
        if policy("on_full") == "evict" {
            self.warnings.push(format!("bucket \"{name}\" evicts keys when it is full"));
            self.caches.push(bucket.number);
        }
        if self.by_database.insert(database, bucket).is_some() {
            bail!("--bucket names two buckets for database {database}; write each as DATABASE=NAME");
        }
        Ok(())
    }
}
