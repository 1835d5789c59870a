//! The command that shows the copies of a key.

use anyhow::Context;
use slipring_client::output::{explain, say};
use slipring_node::{CopyReport, Explanation, Version};

use super::{Client, escape, table, time};

#[derive(clap::Args)]
pub(crate) struct Explaining {
    key: String,
    /// The bucket.
    #[arg(long, default_value = "default")]
    bucket: String,
}

impl Explaining {
    pub(crate) fn run(&self, client: &Client) -> anyhow::Result<()> {
        let answer = client.ask_json(
            "GET",
            &format!("/v1/explain/{}/{}", escape(&self.bucket), escape(&self.key)),
            None,
        )?;
        let key: Explanation =
            serde_json::from_value(answer.clone()).context("the node is of another version")?;
        let mut table = table(&["replica", "state", "versions", "written", "expires", "hints for"])
            .optional(&["expires", "written"]);
        let replicas = key.replicas.iter().map(|copy| (copy, if copy.is_next { " (next)" } else { "" }));
        for (copy, role) in replicas.chain(key.stand_ins.iter().map(|copy| (copy, " (stand-in)"))) {
            let lines =
                |line: fn(&Version) -> String| copy.versions.iter().map(line).collect::<Vec<_>>().join("\n");
            table.add_row([
                format!("{}{role}", copy.node.short()),
                state(copy),
                lines(version),
                lines(|version| time(version.written_ms)),
                lines(|version| version.expires_at.map_or_else(|| "-".to_owned(), time)),
                copy.hints_for.iter().map(|node| node.short()).collect::<Vec<_>>().join("\n"),
            ]);
        }
        if client.is_json {
            return client.show(&answer, &table);
        }
        let Explanation { bucket, position, slot, partition, epoch, .. } = &key;
        let shard = key.shard.map(|shard| format!(", shard {shard}")).unwrap_or_default();
        explain!(
            "bucket {bucket}, position {position}, slot {slot}, partition {partition}{shard}, layout {epoch}"
        );
        say!("{table}");
        for (node, problem) in key
            .replicas
            .iter()
            .chain(&key.stand_ins)
            .filter_map(|copy| Some((copy.node, copy.problem.as_ref()?)))
        {
            explain!("node {}: {problem}", node.short());
        }
        if key.agree {
            explain!("all replicas agree");
        } else if key.stand_ins.iter().any(|copy| copy.problem.is_none()) {
            explain!(
                "a stand-in holds a write, and hands it off once a write quorum of the replicas answers"
            );
        } else if key.replicas.iter().chain(&key.stand_ins).all(|copy| copy.problem.is_none()) {
            explain!(
                "the replicas differ; a write may be under way, and otherwise the next exchange makes them equal"
            );
        }
        if key.is_global {
            explain!("other clusters have their own copies; run this command there too");
        }
        Ok(())
    }
}

fn state(copy: &CopyReport) -> String {
    let mut lines = vec![copy.kind.clone().unwrap_or_else(|| copy.state.clone())];
    if copy.members + copy.removed_members > 0 {
        let more = if copy.has_more_members { " and more" } else { "" };
        lines.push(format!("{} members, {} removed{more}", copy.members, copy.removed_members));
    }
    lines.extend(copy.purge_rounds_left.map(|rounds| format!("rounds until the purge: {rounds}")));
    lines.join("\n")
}

fn version(Version { dot, content, bytes, is_latest, .. }: &Version) -> String {
    let size = if content == "value" { format!(" of {bytes} bytes") } else { String::new() };
    format!("{dot}: {content}{size}{}", if *is_latest || content == "increments" { "" } else { " (older)" })
}
