// The changes of the cluster that the page's node has noticed.

import { get } from "../api.js";
import { html } from "../dom.js";
import { timeInSeconds } from "../format.js";
import { addView } from "../view.js";
import { badge, card, note, table } from "../widgets.js";

/** @import { Level } from "../health.js" */

/** The level, the label and the sentence of each kind. `$` stands for the subject. @type {Record<string, [Level, string, string]>} */
const KINDS = {
  node_started: ["good", "started", "Node $ started."],
  node_joined: ["good", "joined", "Node $ joined the cluster."],
  node_removed: ["busy", "removed", "Node $ left the cluster."],
  node_unreachable: ["bad", "unreachable", "Node $ stopped answering."],
  node_reachable: ["good", "reachable", "Node $ answers again."],
  node_active: ["good", "active", "Node $ takes a share of the data."],
  node_drained: ["busy", "drained", "Node $ gives up its share of the data."],
  node_leaving: ["busy", "leaving", "Node $ began to leave."],
  node_lost: ["bad", "lost", "Node $ was given up."],
  leader_elected: ["busy", "election", "Node $ became the leader of the layout group."],
  leader_lost: ["warn", "election", "The layout group lost its leader."],
  bucket_created: ["busy", "bucket", "Bucket $ was created."],
  bucket_changed: ["busy", "bucket", "Bucket $ got a new name or policy."],
  bucket_deleted: ["warn", "bucket", "Bucket $ was deleted."],
  moves_began: ["busy", "rebalancing", "Partitions began to move."],
  moves_ended: ["good", "rebalancing", "All moves ended."],
};

addView({
  id: "events",
  title: "Events",
  section: "Cluster",
  async draw() {
    /** @type {{ events: { at_ms: number, kind: string, subject: string }[] }} */
    const { events } = await get("v1/cluster/events");
    const rows = events.map(({ at_ms, kind, subject }) => {
      const [level, label, text] = KINDS[kind] ?? ["busy", kind, "$"];
      const [before, after] = text.split("$");
      return [timeInSeconds(at_ms), badge(level, label), [before, html("strong", {}, html("bdi", {}, subject)), after]];
    });
    return [
      note("The changes of the cluster that this node has noticed since its start."),
      card("The latest first", html("div", { class: "events" }, table("Events", ["Time", "Kind", "Event"], rows))),
    ];
  },
});
