// The tombstones that wait for the purge, and the reasons why they wait.

import { chart } from "../chart.js";
import { cluster, knownStatus, members, nodeName, regionName } from "../cluster.js";
import { html } from "../dom.js";
import { count } from "../format.js";
import { sum } from "../rates.js";
import { addView } from "../view.js";
import { badge, card, nodeColours, nodeLabel, note, table } from "../widgets.js";

/** @import { Status } from "../cluster.js" */
/** @import { Point } from "../rates.js" */

addView({
  id: "tombstones",
  title: "Tombstones",
  draw() {
    const status = knownStatus();
    const colours = nodeColours();
    const rows = members(status).map(({ id, own }) => [
      nodeLabel(id, colours),
      count(own?.tombstones),
      count(own?.keys),
    ]);
    const isWaiting = status.nodes.some((node) => node.own?.tombstones);
    const reasons = isWaiting ? obstacles(status) : [];
    const usual = isWaiting
      ? "No obstacle is reported. A tombstone needs at least three rounds of the purge."
      : "No tombstone waits.";
    return [
      note(
        "A deleted key, a removed member or an expired value leaves a tombstone. The purge removes it once every replica has it.",
      ),
      card(
        ["Purge ", reasons.length > 0 ? badge("warn", "held up") : badge("good", isWaiting ? "running" : "done")],
        reasons.length > 0
          ? html(
              "ul",
              {},
              reasons.map((reason) => html("li", {}, reason)),
            )
          : note(usual),
      ),
      html(
        "div",
        { class: "pair" },
        card("Waiting on all nodes", chart([{ name: "Tombstones", value: total }], count)),
        card("By node", table("Tombstones by node", ["Node", "#Tombstones", "#Keys"], rows)),
      ),
    ];
  },
});

/** @param {Status} status */
function obstacles({ nodes, moving, layout_leader }) {
  const { federation } = cluster;
  const awaited = new Set(nodes.flatMap(({ id, own }) => (own ? (own.purge_waits_for ?? []) : [id])));
  const regions = federation?.global_buckets
    .filter((lag) => lag.holds_up_purge)
    .map(
      ({ bucket, member }) =>
        `The bucket ${bucket} waits for the region ${regionName(federation, member)}. Repair that cluster, or remove it from the federation.`,
    );
  return [
    ...Array.from(awaited, (id) => `The purge waits for node ${nodeName(id)}. Start it, repair it or replace it.`),
    ...(moving > 0 ? ["The purge waits until no partition moves."] : []),
    ...(layout_leader ? [] : ["The purge waits for a leader of the layout group. Start its voters."]),
    ...(regions ?? []),
  ];
}

/** @param {Point} point */
function total({ nodes }) {
  return nodes.size > 0 ? sum(Array.from(nodes.values(), (usage) => usage.tombstones)) : undefined;
}
