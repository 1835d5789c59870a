//! Commands that link clusters, and show their federation.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use slipring_client::grammar::{LIFE, SECONDS};
use slipring_client::output::{explain, note, say};
use slipring_security::read_small_input;

use super::{Client, at, lags, plain, table};

/// The interval of checks while a change is under way.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The most bytes of a token in the input.
const TOKEN_BYTES_MAX: usize = 16 * 1024;

#[derive(Subcommand)]
pub(crate) enum FederationCommand {
    /// Print a token with which one other cluster can join. The first invitation founds the federation.
    Invite {
        /// The time until it expires, such as 30m, 1h or 7d. At most 30 days.
        #[arg(long, default_value = "1h", value_name = "TIME", value_parser = LIFE)]
        expires: u64,
    },
    /// Let this cluster join the federation of the cluster that made a token.
    ///
    /// The peer ports of all clusters must be open to each other. This cluster submits its own names, and keeps those that are free.
    /// It gets the global buckets of the others, and they get its own.
    Join {
        /// The token, or - to read it from the input.
        token: String,
        #[command(flatten)]
        patience: Patience,
    },
    /// Let this cluster leave. It then stands alone with the names that it knows, and its new names are unique only here.
    Leave {
        /// Stand alone at once, without a majority. The others must remove this cluster, or stay stopped.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        patience: Patience,
    },
    /// Remove other clusters, such as a lost one.
    Remove {
        /// The region of a cluster, or the beginning of its id.
        #[arg(required = true, value_name = "CLUSTER")]
        clusters: Vec<String>,
        /// Go on alone, without a majority: name all other clusters. They must stay stopped, or a name can get two owners. Names that
        /// only they know become free.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        patience: Patience,
    },
    /// Show the clusters, their regions and their round trips, and the lag of global buckets.
    Status,
}

#[derive(Args)]
pub(crate) struct Patience {
    /// The time to wait for the end of the change. It goes on without this command.
    #[arg(long, value_name = "TIME", default_value_t = 600, value_parser = SECONDS)]
    timeout: u64,
}

impl FederationCommand {
    pub(crate) fn run(self, client: &Client) -> anyhow::Result<()> {
        let post = |route: &str, body: Value| {
            client.ask_json("POST", &format!("/v1/federation/{route}"), Some(body.to_string().as_bytes()))
        };
        let is_joining = matches!(self, Self::Join { .. });
        let patience = match self {
            Self::Status => return show(client, &status(client)?),
            Self::Invite { expires } => {
                let made = post("invitations", json!({ "expires_in_s": expires.div_ceil(1_000) }))?;
                say!("{}", if client.is_json { made.to_string() } else { plain(at(&made, "/token")) });
                return Ok(());
            }
            Self::Join { mut token, patience } => {
                if token == "-" {
                    token = read_small_input(TOKEN_BYTES_MAX).context("cannot read the input")?;
                }
                post("join", json!({ "token": token })).map(|_| patience)?
            }
            Self::Leave { force, patience } => post("leave", json!({ "force": force })).map(|_| patience)?,
            Self::Remove { clusters, force, patience } => {
                post("remove", json!({ "clusters": clusters, "force": force })).map(|_| patience)?
            }
        };
        let began = Instant::now();
        let status = patience.wait(client, began)?;
        show(client, &if is_joining { patience.wait_for_buckets(client, began)? } else { status })
    }
}

impl Patience {
    /// Returns the status after the end of the change.
    fn wait(&self, client: &Client, began: Instant) -> anyhow::Result<Value> {
        let spinner = ProgressBar::new_spinner();
        loop {
            let now =
                status(client).context("the change has begun, but the node does not tell its progress")?;
            let is_busy = ["/is_changing", "/is_submitting"].iter().any(|field| at(&now, field) == true);
            if !is_busy && at(&now, "/state") != "leaving" {
                spinner.finish_and_clear();
                return Ok(now);
            }
            if began.elapsed().as_secs() >= self.timeout {
                spinner.finish_and_clear();
                bail!(
                    "the change is still under way; it goes on by itself, and `slipring federation status` shows its end"
                );
            }
            spinner.set_message(format!(
                "the clusters exchange their names; this one has {}",
                plain(at(&now, "/names"))
            ));
            std::thread::sleep(CHECK_INTERVAL);
        }
    }

    /// Returns the status once this cluster has the data of the global buckets.
    fn wait_for_buckets(&self, client: &Client, began: Instant) -> anyhow::Result<Value> {
        let style = ProgressStyle::with_template("filling global buckets {wide_bar} {percent} % {eta}")?;
        let bar = ProgressBar::new(0).with_style(style).with_finish(indicatif::ProgressFinish::AndClear);
        let mut all = 0;
        loop {
            let now =
                status(client).context("the cluster has joined, but the node does not tell its progress")?;
            let (compared, partitions) = lags::progress(&now);
            if partitions == 0 && at(&now, "/is_learning") != true {
                return Ok(now);
            }
            if began.elapsed().as_secs() >= self.timeout {
                bail!(
                    "the global buckets are not filled yet; that goes on by itself, and `slipring federation status` shows it"
                );
            }
            // A node that has finished reports no partitions any more.
            all = partitions.max(all);
            // While the node still learns the buckets, a bar without a length would look full.
            bar.set_length(all.max(1));
            bar.set_position(all - partitions + compared);
            std::thread::sleep(CHECK_INTERVAL);
        }
    }
}

fn status(client: &Client) -> anyhow::Result<Value> {
    client.ask_json("GET", "/v1/federation", None)
}

fn show(client: &Client, status: &Value) -> anyhow::Result<()> {
    let clusters = at(status, "/clusters").as_array().map(Vec::as_slice).unwrap_or_default();
    let mut table = table(&["cluster", "region", "role", "reachable", "round trip", "nodes", "http"])
        .optional(&["http", "nodes"]);
    for cluster in clusters {
        let mark = if at(cluster, "/is_own") == true { "*" } else { "" };
        table.add_row([
            format!("{:.8}{mark}", plain(at(cluster, "/id"))),
            plain(at(cluster, "/region")),
            plain(at(cluster, "/role")),
            if at(cluster, "/is_connected") == true { "yes" } else { "NO" }.to_owned(),
            at(cluster, "/round_trip_ms").as_f64().map_or_else(|| "-".to_owned(), |ms| format!("{ms:.1} ms")),
            at(cluster, "/nodes").as_array().map_or(0, Vec::len).to_string(),
            plain(at(cluster, "/nodes/0/http")),
        ]);
    }
    client.show(status, &table)?;
    if client.is_json {
        return Ok(());
    }
    if let Some((names, bucket)) = at(status, "/names").as_u64().zip(at(status, "/bucket").as_u64()) {
        explain!("this cluster knows {names} unique names; on the Redis port, use SELECT {bucket}");
    }
    for cluster in clusters.iter().filter(|cluster| !at(cluster, "/problem").is_null()) {
        explain!(
            "cluster {:.8} does not answer: {}",
            plain(at(cluster, "/id")),
            plain(at(cluster, "/problem"))
        );
    }
    lags::tell(status)?;
    lags::tell_expiry_waits(status)?;
    advise(status, clusters.len())
}

fn advise(status: &Value, clusters: usize) -> anyhow::Result<()> {
    let again = "let it join again with a new invitation, or stand alone with `slipring federation leave`";
    match at(status, "/state").as_str() {
        Some("alone") => explain!("it stands alone; `slipring federation invite` lets another cluster join"),
        Some("joining") => {
            explain!("it is trying to join a federation; `slipring federation leave` ends the attempt")
        }
        Some("removed") => explain!("it was removed, so it takes no names: {again}"),
        Some("lost_votes") => {
            explain!("it has lost votes, as after a restore, so it takes no names: {again}")
        }
        _ if at(status, "/is_changing") == true => explain!("a change of the members is under way"),
        _ if clusters == 2 => {
            explain!(
                "two clusters need each other for new names; a third one, even of one node, removes that limit"
            );
        }
        _ => {}
    }
    if matches!(at(status, "/state").as_str(), Some("removed" | "lost_votes")) {
        explain!(
            "until then its global buckets reject writes; `slipring export --unsent --bucket NAME` saves the unsent ones"
        );
    }
    if let Some(lost @ 1..) = at(status, "/lost_names").as_u64() {
        explain!(
            "{lost} names of this cluster have another owner in the federation: `slipring names list --lost`"
        );
    }
    if at(status, "/names").is_null() {
        note!(
            "slipring: the bucket of names does not answer, so this state may be old; see `slipring status`"
        );
    }
    Ok(())
}
