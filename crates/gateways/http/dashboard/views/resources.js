// The CPU and the memory of each node over time.

import { chart, spanForm } from "../chart.js";
import { knownStatus, members, nodeName } from "../cluster.js";
import { html } from "../dom.js";
import { percent, size } from "../format.js";
import { latest } from "../rates.js";
import { addView } from "../view.js";
import { card, nodeColours, nodeLabel, note, table } from "../widgets.js";

/** @import { Point } from "../rates.js" */

addView({
  id: "resources",
  title: "CPU and memory",
  draw() {
    const nodes = members(knownStatus());
    const colours = nodeColours();
    const series = (/** @type {"cores" | "resident"} */ figure) =>
      nodes.map(({ id }) => ({
        name: nodeName(id),
        colour: colours.get(id),
        value: (/** @type {Point} */ point) => point.nodes.get(id)?.[figure],
      }));
    const rows = nodes.map(({ id, own }) => [
      nodeLabel(id, colours),
      percent(latest.get(id)?.cores),
      size(latest.get(id)?.resident),
      size(own?.memory.used),
      size(own?.disk.free),
    ]);
    return [
      note("The process of each node. A CPU use of 100 % is one core."),
      spanForm(),
      html(
        "div",
        { class: "pair" },
        card("CPU", chart(series("cores"), percent)),
        card("Resident memory", chart(series("resident"), size)),
      ),
      card(
        "By node",
        table("Resources by node", ["Node", "#CPU", "#Resident memory", "#Data in memory", "#Free disk"], rows),
      ),
    ];
  },
});
