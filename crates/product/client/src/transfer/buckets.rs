//! The bucket of each database, from the options `--bucket` and `--databases`.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use crate::output::note;
use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use slipring_interchange::{Bucket, Misfit};
use slipring_model::Together;

use crate::transfer::cluster::Cluster;
use crate::transfer::server::Server;

/// The databases that keep their numbers in a transfer.
#[derive(Clone)]
pub(crate) enum Databases {
    /// The reserved ones, or all buckets of keys if the cluster reserves none.
    All,
    These(BTreeSet<u32>),
}

impl FromStr for Databases {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.trim().eq_ignore_ascii_case("all") {
            return Ok(Self::All);
        }
        let numbers: Result<_, _> = text.split(',').map(|number| number.trim().parse()).collect();
        numbers.map(Self::These).map_err(|_| "must be all, or numbers such as 0,1,2")
    }
}

impl Databases {
    /// Database 0, and those of a source that the cluster can store under the same numbers. A cache could lose their keys.
    pub(crate) fn of_source(client: &dyn Cluster, mut numbers: BTreeSet<u32>) -> anyhow::Result<Self> {
        let reserved = client.reserved_databases()?;
        let known = client.bucket_list()?;
        numbers.retain(|number| {
            match known.iter().find(|bucket| bucket.get("number") == Some(&json!(number))) {
                Some(bucket) => {
                    bucket.pointer("/policy/service").is_some_and(|service| service == "kv")
                        && bucket.pointer("/policy/on_full").is_none_or(|on_full| on_full != "evict")
                }
                None => *number < reserved,
            }
        });
        numbers.insert(0);
        Ok(Self::These(numbers))
    }

    /// Uses each reserved database once, so that it has a bucket.
    pub(crate) fn open(&self, client: &dyn Cluster, cluster: &mut Server) -> anyhow::Result<()> {
        let mut numbers = self.reserved(client)?.into_iter().filter(|number| *number > 0);
        numbers.try_for_each(|number| cluster.key_count(number).map(drop))
    }

    fn reserved(&self, client: &dyn Cluster) -> anyhow::Result<Vec<u32>> {
        let is_chosen = |number: &u32| !matches!(self, Self::These(numbers) if !numbers.contains(number));
        Ok((0..client.reserved_databases()?).filter(is_chosen).collect())
    }

    /// The same choice as values of `--bucket`. A reserved database without a bucket is empty, and is left out.
    pub(crate) fn as_options(&self, client: &dyn Cluster) -> anyhow::Result<Vec<String>> {
        let reserved = client.reserved_databases()?;
        let mut names = names_by_number(client)?;
        match self {
            Self::All => names.retain(|number, _| reserved == 0 || *number < reserved),
            Self::These(numbers) => {
                if let Some(missing) = numbers.range(reserved..).find(|number| !names.contains_key(number)) {
                    bail!(
                        "no bucket of keys has the number {missing}; see `slipring bucket list`, and `slipring bucket create --number`"
                    );
                }
                names.retain(|number, _| numbers.contains(number));
            }
        }
        Ok(names.iter().map(|(number, name)| format!("{number}={name}")).collect())
    }
}

/// The buckets of the service kv.
fn names_by_number(client: &dyn Cluster) -> anyhow::Result<BTreeMap<u32, String>> {
    let labels = |bucket: &Value| {
        bucket.pointer("/policy/service").filter(|service| *service == "kv")?;
        Some((bucket.get("number")?.as_u64()?.try_into().ok()?, bucket.get("name")?.as_str()?.to_owned()))
    };
    Ok(client.bucket_list()?.iter().filter_map(labels).collect())
}

/// The buckets by the numbers of their databases.
pub(crate) struct Buckets {
    by_database: BTreeMap<u32, Bucket>,
    /// Whether the user has selected one database, so that the others are no misfits.
    pub(crate) ignores_others: bool,
    /// The ways in which the buckets lose keys that a source would keep.
    pub(crate) warnings: Vec<String>,
    /// The numbers of the buckets that evict keys, whose replicas differ on purpose.
    pub(crate) caches: Vec<u32>,
    /// The numbers of the buckets that a check only assumes. Any command would create them.
    pub(crate) planned: Vec<u32>,
    /// The names of the cluster's other buckets.
    pub(crate) others: Vec<String>,
    /// The rules of `together`, by the numbers of the databases.
    pub(crate) together: BTreeMap<u32, Together>,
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
            planned: Vec::new(),
            others: Vec::new(),
            together: BTreeMap::new(),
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
            let number = buckets.of(database)?.number;
            if option == "default" && number != 0 {
                note!(
                    "slipring: since a SWAPDB, the bucket \"default\" is database {number}; --databases 0 chooses database 0"
                );
            }
        }
        let names = known.iter().filter_map(|bucket| bucket.get("name")?.as_str());
        buckets.others =
            names.filter(|name| buckets.all().all(|(_, own)| own.name != *name)).map(str::to_owned).collect();
        Ok(buckets)
    }

    /// Adds the buckets that [`Databases::open`] would create. They get the policy of `default`.
    pub(crate) fn plan(&mut self, client: &dyn Cluster, databases: &Databases) -> anyhow::Result<()> {
        let known = client.bucket_list()?;
        let find = |field: &str, value: Value| known.iter().find(|bucket| bucket.get(field) == Some(&value));
        let policy = find("name", json!("default")).and_then(|default| default.get("policy"));
        for number in databases.reserved(client)? {
            if find("number", json!(number)).is_none() {
                self.add(
                    number,
                    &format!("db{number} (new)"),
                    &json!({ "number": number, "policy": policy }),
                )?;
                self.planned.push(number);
            }
        }
        Ok(())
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
            id: found.get("id").and_then(Value::as_u64).unwrap_or(number).try_into()?,
            shards: (policy("consistency") == "strong").then(|| policy("shards").as_u64().unwrap_or(1) as u8),
            has_siblings: policy("on_conflict") == "siblings",
            ttl_ms: policy("ttl_ms").as_u64(),
        };
        if policy("on_full") == "evict" {
            self.warnings.push(format!("bucket \"{name}\" evicts keys when it is full"));
            self.caches.push(bucket.number);
        }
        if let Some(max_bytes) = policy("max_bytes").as_u64().filter(|_| bucket.shards.is_some()) {
            let action = match policy("eviction").as_str() {
                Some(eviction) => format!("evicts keys by {eviction}"),
                None => "rejects writes".to_owned(),
            };
            let whose = if policy("limit_scope") == "shared" { "the databases have" } else { "it has" };
            self.warnings.push(format!(
                "bucket \"{name}\" {action} once {whose} {max_bytes} bytes; to keep all keys, first raise max_bytes with \
                 `slipring bucket set`"
            ));
        }
        if let Some(rules) = policy("together").as_str() {
            self.together.insert(database, rules.parse()?);
        }
        if self.by_database.insert(database, bucket).is_some() {
            bail!("--bucket names two buckets for database {database}; write each as DATABASE=NAME");
        }
        Ok(())
    }
}
