// The slow Redis commands of all nodes.

import { get } from "../api.js";
import { fromBase64, fromText, line } from "../bytes.js";
import { html } from "../dom.js";
import { duration, timeInSeconds } from "../format.js";
import { addView, redraw } from "../view.js";
import { card, missing, nodeColours, nodeLabel, note, prose, table } from "../widgets.js";

/** @typedef {{ node: string, at_ms: number, duration_us: number, words_base64: string[], address: string, client_name: string }} Entry */

/** The node has cut each word already, and has added its own remark. */
const WORD_CHARACTERS_MAX = 160;

addView({
  id: "slow-log",
  title: "Slow log",
  isStill: true,
  async draw() {
    /** @type {{ commands: Entry[], silent_nodes: string[] }} */
    const { commands, silent_nodes } = await get("v1/cluster/slow-log");
    const colours = nodeColours();
    const rows = commands.map(({ node, at_ms, duration_us, words_base64, address, client_name }) => [
      timeInSeconds(at_ms),
      duration(duration_us / 1000),
      html(
        "div",
        { class: "words" },
        words_base64.map((word) => [line(fromBase64(word), WORD_CHARACTERS_MAX), " "]),
      ),
      nodeLabel(node, colours),
      [address, client_name && html("small", { class: "below" }, line(fromText(client_name), 30))],
    ]);
    return [
      note(prose("The Redis commands of all nodes that took longer than `slowlog-log-slower-than`.")),
      card(
        "The latest first",
        html("button", { class: "corner", type: "button", onclick: redraw }, "Refresh"),
        rows.length > 0
          ? table("Slow log", ["Time", "#Duration", "Command", "Node", "Client"], rows)
          : note("No command was slow."),
        missing(silent_nodes),
      ),
    ];
  },
});
