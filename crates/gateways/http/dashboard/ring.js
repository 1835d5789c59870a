// The ring of one bucket: partitions clockwise from the top, and one band for each copy, the first replica outermost.

import { nodeName } from "./cluster.js";
import { svg } from "./dom.js";
import { count, counted } from "./format.js";
import { nodeColours } from "./widgets.js";

/** @import { Status } from "./cluster.js" */
/** @typedef {{ epoch: number, nodes: string[], partitions: { replicas: number[], next: number[] | null }[] }} Placement */

const [INNER, OUTER] = [52, 91];
const BANDS_MAX = 7;

/** @param {Status} status @param {Placement} placement @param {string | null} chosen the node that stands out */
export function ring(status, { nodes, partitions }, chosen) {
  const bands = Math.min(BANDS_MAX, Math.max(1, ...partitions.map(({ replicas }) => replicas.length)));
  const width = (OUTER - INNER) / bands;
  const colours = nodeColours();
  const silent = new Set(status.nodes.filter((node) => !node.own).map((node) => node.id));
  const paths = nodes.map((id, node) => {
    const band = (/** @type {number} */ rank) =>
      arcs(
        partitions.map(({ replicas }) => replicas[rank] === node),
        OUTER - (rank + 1) * width + 1.2,
        OUTER - rank * width,
      );
    const look = silent.has(id) ? "silent" : (colours.get(id) ?? "");
    const d = Array.from({ length: bands }, (_, rank) => band(rank)).join("");
    return svg(
      "path",
      { d, class: `share ${look}${chosen && chosen !== id ? " faint" : ""}` },
      svg("title", {}, nodeName(id)),
    );
  });
  const moves = partitions.map(({ next }) => next !== null);
  const moving = moves.filter(Boolean).length;
  const label = `A ring of ${counted(partitions.length, "partition")}, of which ${moving} move. The table of nodes has their shares.`;
  const stripes = {
    id: "stripes",
    width: 3,
    height: 3,
    patternUnits: "userSpaceOnUse",
    patternTransform: "rotate(45)",
  };
  return svg(
    "svg",
    { class: "ring", viewBox: "-100 -100 200 200", role: "img", "aria-label": label },
    svg("pattern", stripes, svg("rect", { width: 1.1, height: 3 })),
    paths,
    svg("path", { class: "moves", d: arcs(moves, OUTER + 3, OUTER + 7) }),
    svg("text", { class: "large", y: 2 }, count(partitions.length)),
    svg("text", { y: 15 }, "partitions"),
    moving > 0 && svg("text", { class: "strong", y: 28 }, `${count(moving)} moving`),
  );
}

/** The outline of each run of marked partitions, between two radii. @param {boolean[]} marks @param {number} inner @param {number} outer */
function arcs(marks, inner, outer) {
  const point = (/** @type {number} */ index, /** @type {number} */ radius) => {
    const angle = (index / marks.length) * 2 * Math.PI;
    return `${(radius * Math.sin(angle)).toFixed(2)},${(-radius * Math.cos(angle)).toFixed(2)}`;
  };
  let outline = "";
  for (let from = marks.indexOf(true); from >= 0;) {
    const gap = marks.indexOf(false, from);
    const to = gap < 0 ? marks.length : gap;
    // One arc cannot draw a whole circle, so each edge has two.
    const edge = (/** @type {number} */ radius, /** @type {0 | 1} */ sweep) =>
      [(from + to) / 2, sweep ? to : from]
        .map((index) => `A${radius},${radius} 0 0 ${sweep} ${point(index, radius)}`)
        .join("");
    outline += `M${point(from, outer)}${edge(outer, 1)}L${point(to, inner)}${edge(inner, 0)}Z`;
    from = marks.indexOf(true, to);
  }
  return outline;
}
