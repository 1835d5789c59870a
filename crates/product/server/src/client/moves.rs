//! Commands that change the layout, and that show the progress of moves.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use slipring_client::output::{note, say};
use slipring_model::copies;
use slipring_node::{MoveProgress, Proposal, WaitStatus};
use slipring_ring::{Layout, NodeState};

use super::{Client, Waiting, escape, table, titled};

/// The interval between two requests for the progress.
const INTERVAL: Duration = Duration::from_millis(200);

/// The interval between two requests for the status of the cluster, which involves all nodes.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// After this time without progress, the user learns what the cluster waits for.
const STALLED_AFTER: Duration = Duration::from_secs(3);
/// The interval between two lines about the progress, if there is no terminal for a bar.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// The HTTP status if the layout group has no majority.
const UNAVAILABLE: u16 = 503;

/// Changes of the layout. A node is named by its name, by the beginning of its id, or by one of its addresses.
#[derive(clap::Args)]
pub(crate) struct Changes {
    /// Set the share of a node, relative to other nodes. May be repeated.
    #[arg(long, value_name = "NODE=WEIGHT")]
    weight: Vec<String>,
    /// Set the zone of a node. May be repeated.
    #[arg(long, value_name = "NODE=ZONE")]
    zone: Vec<String>,
    /// Move all data away from a node. May be repeated.
    #[arg(long, value_name = "NODE")]
    drain: Vec<String>,
    /// Give a drained node its share again. May be repeated.
    #[arg(long, value_name = "NODE")]
    restore: Vec<String>,
    /// Remove a node from the cluster. May be repeated.
    #[arg(long, value_name = "NODE")]
    remove: Vec<String>,
    /// Give up a dead node and its data. May be repeated.
    #[arg(long, value_name = "NODE")]
    lost: Vec<String>,
    /// Replace a dead node by another one, which gets its zone, its weight and its partitions. The data of the dead
    /// node is given up. May be repeated.
    #[arg(long, value_name = "DEAD=NODE")]
    replace: Vec<String>,
    /// Set the number of copies of a bucket. May be repeated.
    #[arg(long, value_name = "BUCKET=COPIES")]
    replicas: Vec<String>,
    /// Split every partition into two. No data moves, and clients notice nothing. Split before the cluster has fewer
    /// than 8 partitions per node; 32 to 64 are enough. Cannot be reverted.
    #[arg(long, conflicts_with_all = ["weight", "zone", "drain", "restore", "remove", "lost", "replace", "replicas"])]
    split: bool,
}

/// Options to override an objection of the cluster.
#[derive(clap::Args)]
pub(crate) struct Override {
    /// Make the change even if copies would be missing, or acknowledged writes might be lost or missed.
    #[arg(long)]
    force: bool,
}

/// The progress of moves.
#[derive(Deserialize)]
struct Progress {
    epoch: u64,
    #[serde(default)]
    partitions: u32,
    moving: u64,
    under_replicated: u64,
}

/// The parts of the cluster's status that concern moves.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Outlook {
    move_progress: Option<MoveProgress>,
    waits: Vec<WaitStatus>,
}

impl Outlook {
    /// The known figures, each after a comma.
    pub(super) fn figures(&self) -> String {
        let MoveProgress { bytes_left, bytes_per_second, seconds_left } =
            self.move_progress.unwrap_or_default();
        let figures = [
            bytes_left.map(|bytes| format!(", {} left", HumanBytes(bytes))),
            bytes_per_second.map(|bytes| format!(", {}/s", HumanBytes(bytes))),
            seconds_left.map(|seconds| format!(", about {}", span(seconds))),
        ];
        figures.into_iter().flatten().collect()
    }

    /// A line for each wait whose reason is not in `told` yet. Adds these reasons.
    fn new_waits(&self, told: &mut BTreeSet<String>) -> Vec<String> {
        let mut lines = Vec::new();
        for WaitStatus { reason, remedy } in &self.waits {
            if told.insert(reason.clone()) {
                lines.push(match remedy {
                    Some(remedy) => format!("waiting: {reason}; to go on: {remedy}"),
                    None => format!("waiting: {reason}"),
                });
            }
        }
        lines
    }
}

impl Changes {
    fn to_json(&self) -> anyhow::Result<Map<String, Value>> {
        let mut changes = Vec::new();
        for text in &self.weight {
            let (node, weight) = pair(text, "NODE=WEIGHT")?;
            let weight: u32 =
                weight.parse().with_context(|| format!("\"{text}\": the weight must be a number"))?;
            changes.push(json!({ "node": node, "weight": weight }));
        }
        for text in &self.zone {
            let (node, zone) = pair(text, "NODE=ZONE")?;
            changes.push(json!({ "node": node, "zone": zone }));
        }
        let states = [
            (&self.drain, NodeState::Drained),
            (&self.restore, NodeState::Active),
            (&self.remove, NodeState::Leaving),
            (&self.lost, NodeState::Lost),
        ];
        for (nodes, state) in states {
            changes.extend(nodes.iter().map(|node| json!({ "node": node, "state": state })));
        }
        for text in &self.replace {
            let (dead, by) = pair(text, "DEAD=NODE")?;
            changes.push(replacement(dead, by));
        }
        let mut buckets = Vec::new();
        for text in &self.replicas {
            let (bucket, copies) = pair(text, "BUCKET=COPIES")?;
            let copies = copies::parse(copies).map_err(|error| anyhow::anyhow!("\"{text}\": {error}"))?;
            buckets.push(json!({ "bucket": bucket, "replicas": copies }));
        }
        if changes.is_empty() && buckets.is_empty() {
            bail!(
                "no change is given; use --weight, --zone, --drain, --restore, --remove, --lost, --replace, --replicas or --split"
            );
        }
        let mut body = Map::from_iter([("changes".to_owned(), Value::Array(changes))]);
        if !buckets.is_empty() {
            body.insert("buckets".to_owned(), Value::Array(buckets));
        }
        Ok(body)
    }
}

fn pair<'t>(text: &'t str, shape: &str) -> anyhow::Result<(&'t str, &'t str)> {
    text.rsplit_once('=').with_context(|| format!("\"{text}\" must be {shape}"))
}

/// The change that replaces a dead node.
fn replacement(dead: &str, by: &str) -> Value {
    json!({ "node": by, "replaces": dead })
}

/// Whether a request gives up a node.
fn gives_up(body: &Value) -> bool {
    let is_lost = |change: &Value| {
        change.get("state") == Some(&json!(NodeState::Lost)) || change.get("replaces").is_some()
    };
    body.get("changes").and_then(Value::as_array).is_some_and(|changes| changes.iter().any(is_lost))
}

/// A duration as text.
fn span(seconds: u64) -> String {
    indicatif::HumanDuration(std::time::Duration::from_secs(seconds)).to_string()
}

impl Client {
    pub(crate) fn plan(&self, changes: &Changes) -> anyhow::Result<()> {
        let body = Value::Object(self.request(changes)?).to_string();
        let answer = self.ask_json("POST", "/v1/layout/plan", Some(body.as_bytes()))?;
        let proposal: Proposal =
            serde_json::from_value(answer.clone()).context("the node is of another version")?;
        let plan = &proposal.plan;
        // The plan is useful without names, for a user who may not read the layout.
        let layout =
            self.ask_json("GET", "/v1/layout", None).ok().and_then(|json| Layout::deserialize(json).ok());
        let mut table = table(&["node", "copies now", "then", "primaries now", "then"]);
        for (node, before) in &plan.load_before {
            let after = plan.load_after.get(node).copied().unwrap_or_default();
            let numbers = [before.replicas, after.replicas, before.primaries, after.primaries];
            let entry = layout.as_ref().and_then(|layout| layout.nodes().get(node));
            let mut row =
                vec![entry.map_or_else(|| node.short(), |entry| titled(*node, "", &entry.addresses))];
            row.extend(numbers.iter().map(ToString::to_string));
            table.add_row(row);
        }
        self.show(&answer, &table)?;
        if self.is_json {
            return Ok(());
        }
        if plan.partitions_after != plan.partitions_before {
            say!("{} partitions would be split into {}", plan.partitions_before, plan.partitions_after);
        }
        say!(
            "{} partitions would move: {} copies with about {}, in about {}, or up to {} with active clients",
            plan.moves.len(),
            proposal.copies,
            HumanBytes(proposal.bytes),
            span(proposal.seconds),
            span(proposal.seconds_beside_clients)
        );
        if plan.exposed.is_empty() {
            say!("every partition would keep a quorum after any single failure");
        }
        for exposure in &plan.exposed {
            say!(
                "after a failure of {}: {} partitions without a quorum, {} without a copy",
                exposure.failure,
                exposure.without_quorum,
                exposure.without_copy
            );
        }
        say!("each bucket has {} partitions; these counts cover all buckets", plan.partitions_after);
        if let Some(objection) = &proposal.objection {
            say!("the cluster refuses this without --force: {objection}");
        }
        let force = if proposal.objection.is_some() { " --force" } else { "" };
        say!("to commit: slipring layout commit --epoch {}{force}, with the same changes", plan.epoch);
        Ok(())
    }

    pub(crate) fn commit(
        &self,
        changes: &Changes,
        epoch: Option<u64>,
        overrides: &Override,
        waiting: &Waiting,
    ) -> anyhow::Result<()> {
        let mut body = self.request(changes)?;
        body.insert("epoch".to_owned(), json!(epoch));
        self.change(("POST", "/v1/layout/changes"), body.into(), overrides, waiting)
    }

    /// The request for changes. A split contains the new number of partitions, so that it is safe to repeat.
    fn request(&self, changes: &Changes) -> anyhow::Result<Map<String, Value>> {
        if changes.split {
            let partitions = self.progress()?.partitions * 2;
            return Ok(Map::from_iter([("partitions".to_owned(), json!(partitions))]));
        }
        changes.to_json()
    }

    /// Changes one node's state.
    pub(crate) fn set_state(
        &self,
        node: &str,
        state: NodeState,
        overrides: &Override,
        waiting: &Waiting,
    ) -> anyhow::Result<()> {
        let body = json!({ "changes": [{ "node": node, "state": state }] });
        self.change(("POST", "/v1/layout/changes"), body, overrides, waiting)
    }

    /// Replaces a dead node by another one.
    pub(crate) fn replace(
        &self,
        dead: &str,
        by: &str,
        overrides: &Override,
        waiting: &Waiting,
    ) -> anyhow::Result<()> {
        let body = json!({ "changes": [replacement(dead, by)] });
        self.change(("POST", "/v1/layout/changes"), body, overrides, waiting)
    }

    /// Changes the policy of a bucket.
    pub(crate) fn change_bucket(
        &self,
        bucket: &str,
        (replicas, policy): (Option<u8>, &[String]),
        overrides: &Override,
        waiting: &Waiting,
    ) -> anyhow::Result<()> {
        let path = format!("/v1/buckets/{}", escape(bucket));
        let mut fields = super::fields(policy)?;
        fields.extend(replicas.map(|replicas| ("replicas".to_owned(), replicas.into())));
        self.change(("PATCH", &path), fields.into(), overrides, waiting)
    }

    pub(crate) fn revert(&self) -> anyhow::Result<()> {
        let answer = self.ask_json("POST", "/v1/layout/revert", None)?;
        self.tell(&answer)?;
        if !self.is_json {
            // The revert has succeeded, so an error here does not matter.
            let layout = self.ask_json("GET", "/v1/layout", None).map(serde_json::from_value::<Layout>);
            let Ok(Ok(layout)) = layout else { return Ok(()) };
            let lost = layout.nodes().iter().filter(|(_, entry)| entry.role.state == NodeState::Lost);
            for (node, _) in lost {
                say!(
                    "node {} remains lost; it can rejoin as a new node, with an empty data directory",
                    node.short()
                );
            }
        }
        Ok(())
    }

    /// Shows the progress of moves until they end, or until the deadline.
    pub(crate) fn watch(&self, deadline: Option<Instant>) -> anyhow::Result<()> {
        let mut progress = self.progress()?;
        let mut most = progress.moving;
        let bar = if self.is_json { ProgressBar::hidden() } else { ProgressBar::new(most) };
        let style = "{bar:20} {pos}/{len} partitions moved, {msg}";
        bar.set_style(ProgressStyle::with_template(style)?);
        let mut outlook = Outlook::default();
        let mut told = BTreeSet::new();
        let [mut asked_at, mut printed_at, mut advanced_at] = [Instant::now(); 3];
        while progress.moving > 0 {
            if asked_at.elapsed() >= STATUS_INTERVAL {
                outlook = self.outlook();
                asked_at = Instant::now();
            }
            if advanced_at.elapsed() >= STALLED_AFTER {
                for line in outlook.new_waits(&mut told) {
                    bar.suspend(|| note!("slipring: {line}"));
                }
            }
            if bar.is_hidden() && !self.is_json && printed_at.elapsed() >= LINE_INTERVAL {
                note!("slipring: {} partitions moving{}", progress.moving, outlook.figures());
                printed_at = Instant::now();
            }
            most = most.max(progress.moving);
            bar.set_length(most);
            bar.set_position(most - progress.moving);
            bar.set_message(format!("epoch {}{}", progress.epoch, outlook.figures()));
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                bar.abandon();
                bail!(
                    "{} partitions are still moving after the time limit; `slipring status` shows the reason",
                    progress.moving
                );
            }
            std::thread::sleep(INTERVAL);
            let before = std::mem::replace(&mut progress, self.progress()?);
            if progress.moving < before.moving {
                advanced_at = Instant::now();
            }
        }
        bar.finish_and_clear();
        self.tell(
            &Map::from_iter([
                ("epoch".to_owned(), json!(progress.epoch)),
                ("partitions".to_owned(), json!(progress.partitions)),
                ("moving".to_owned(), json!(0)),
                ("under_replicated".to_owned(), json!(progress.under_replicated)),
            ])
            .into(),
        )
    }

    pub(super) fn change(
        &self,
        (method, path): (&str, &str),
        mut body: Value,
        overrides: &Override,
        waiting: &Waiting,
    ) -> anyhow::Result<()> {
        if let Some(fields) = body.as_object_mut().filter(|_| overrides.force) {
            fields.insert("force".to_owned(), json!(true));
        }
        let gives_up = gives_up(&body);
        let answer = self.ask(method, path, Some(body.to_string().as_bytes()))?;
        if answer.status == UNAVAILABLE && gives_up {
            bail!(
                "{}; if most voters of the layout group are lost permanently, run `slipring recover` on a remaining node",
                answer.error()
            );
        }
        self.tell(&answer.json()?)?;
        let Some(deadline) = waiting.deadline() else { return Ok(()) };
        self.watch(Some(deadline))?;
        match self.wait_until_whole(Some(deadline))?.wholeness.is_whole {
            true => Ok(()),
            false => bail!(
                "some partitions still lack copies after {} s; `slipring status` shows the reason",
                waiting.timeout
            ),
        }
    }

    fn progress(&self) -> anyhow::Result<Progress> {
        let answer = self.ask_json("GET", "/v1/layout/moves", None)?;
        serde_json::from_value(answer).context("the node is of another version")
    }

    /// The moves go on without it, so an error only leaves it empty. A user may lack the permission for the status.
    fn outlook(&self) -> Outlook {
        let status = self.ask_json("GET", "/v1/cluster", None);
        status.ok().and_then(|status| serde_json::from_value(status).ok()).unwrap_or_default()
    }

    fn tell(&self, answer: &Value) -> anyhow::Result<()> {
        if self.is_json {
            say!("{answer}");
            return Ok(());
        }
        let progress: Progress =
            serde_json::from_value(answer.clone()).context("the node is of another version")?;
        match progress.moving {
            0 => say!("epoch {}, {} partitions, none moving", progress.epoch, progress.partitions),
            moving => say!(
                "epoch {}, {moving} partitions moving; `slipring layout watch` shows the progress",
                progress.epoch
            ),
        }
        if progress.under_replicated > 0 {
            say!(
                "{} partitions have fewer copies than the policy of their bucket",
                progress.under_replicated
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outlook(status: Value) -> Outlook {
        serde_json::from_value(status).expect("a status")
    }

    #[test]
    fn only_known_figures_are_shown() {
        let figures = |progress: Value| outlook(json!({ "move_progress": progress })).figures();
        assert_eq!(outlook(json!({ "epoch": 3 })).figures(), "");
        assert_eq!(figures(Value::Null), "");
        assert_eq!(figures(json!({ "bytes_left": 2_048, "seconds_left": null })), ", 2.00 KiB left");
        assert_eq!(
            figures(json!({ "bytes_left": 10_240, "bytes_per_second": 1_024, "seconds_left": 10 })),
            ", 10.00 KiB left, 1.00 KiB/s, about 10 seconds"
        );
    }

    #[test]
    fn each_wait_is_told_once() {
        let down = json!({ "reason": "node a is down", "remedy": "slipring remove --lost a" });
        let full = json!({ "reason": "node b is full", "remedy": null });
        let mut told = BTreeSet::new();
        assert_eq!(
            outlook(json!({ "waits": [down] })).new_waits(&mut told),
            ["waiting: node a is down; to go on: slipring remove --lost a"]
        );
        assert_eq!(
            outlook(json!({ "waits": [down, full] })).new_waits(&mut told),
            ["waiting: node b is full"]
        );
    }

    #[test]
    fn request_that_gives_up_a_node_is_recognized() {
        let sent =
            |state| json!({ "changes": [{ "node": "a", "weight": 5 }, { "node": "b", "state": state }] });
        assert!(gives_up(&sent(NodeState::Lost)) && gives_up(&json!({ "changes": [replacement("a", "b")] })));
        assert!(!gives_up(&sent(NodeState::Leaving)) && !gives_up(&json!({ "replicas": 3 })));
    }
}
