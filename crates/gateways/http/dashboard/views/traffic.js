// Rates, latencies and failures over time, and the load of each node.

import { chart, latencyChart, rateChart, spanForm } from "../chart.js";
import { knownStatus, members } from "../cluster.js";
import { html } from "../dom.js";
import { count, duration, rate, size } from "../format.js";
import { latest, percentile, requests, sum } from "../rates.js";
import { addView } from "../view.js";
import { card, nodeColours, nodeLabel, note, table } from "../widgets.js";

addView({
  id: "traffic",
  title: "Traffic",
  section: "Load",
  draw() {
    const colours = nodeColours();
    const rows = members(knownStatus()).map(({ id, own }) => {
      const rates = latest.get(id);
      return [
        nodeLabel(id, colours),
        rate(rates && sum(rates.reads)),
        rate(rates && sum(rates.writes)),
        rate(rates && rates.rejected + rates.unknown),
        duration(rates && percentile(requests(rates), 0.5)),
        duration(rates && percentile(requests(rates), 0.99)),
        count(own?.hints),
        size(own?.memory.used),
      ];
    });
    const failures = chart(
      [
        { name: "Refused", value: ({ all }) => all?.rejected },
        { name: "Unknown outcome", value: ({ all }) => all?.unknown },
      ],
      rate,
    );
    return [
      note("The requests of clients on all nodes that answer."),
      spanForm(),
      html(
        "div",
        { class: "pair" },
        card("Requests", rateChart()),
        card("Failures", failures),
        card(
          "Latency of reads",
          latencyChart(({ reads }) => reads),
        ),
        card(
          "Latency of writes",
          latencyChart(({ writes }) => writes),
        ),
      ),
      card(
        "By node",
        table(
          "Load by node",
          ["Node", "#Reads", "#Writes", "#Failures", "#Median", "#p99", "#Hints", "#Data in memory"],
          rows,
        ),
      ),
    ];
  },
});
