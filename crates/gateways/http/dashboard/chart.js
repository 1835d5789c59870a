// Charts of the samples since the page was opened.

import { html, svg } from "./dom.js";
import { duration, rate } from "./format.js";
import { history, percentile, sum } from "./rates.js";

/** @import { Rates, Sample } from "./rates.js" */
/** @typedef {{ name: string, value: (sample: Sample) => number | undefined }} Series */

/** A longer time without a sample is a gap in the line. */
const GAP_MS = 10_000;
const SPANS_MINUTES = [0.5, 1, 2, 5, 10, 15];

export function rateChart() {
  const reads = { name: "Reads", value: (/** @type {Sample} */ { all }) => all && sum(all.reads) };
  return chart([reads, { name: "Writes", value: ({ all }) => all && sum(all.writes) }], rate);
}

/** @param {(rates: Rates) => number[]} histogram */
export function latencyChart(histogram) {
  const of =
    (/** @type {number} */ share) =>
    (/** @type {Sample} */ { all }) =>
      all && percentile(histogram(all), share);
  return chart(
    [
      { name: "Median", value: of(0.5) },
      { name: "99th percentile", value: of(0.99) },
    ],
    duration,
  );
}

/** @param {Series[]} series @param {(value: number | undefined) => string} format */
export function chart(series, format) {
  const [first, last] = [history[0], history.at(-1)];
  const now = last?.at ?? 0;
  const span = (SPANS_MINUTES.find((minutes) => minutes * 60_000 >= now - (first?.at ?? 0)) ?? 15) * 60_000;
  const peaks = series.map(({ value }) => Math.max(0, ...history.map((sample) => value(sample) ?? 0)));
  const top = roundedUp(Math.max(...peaks));
  const grid = [0, 0.5, 1].map((share) => [
    svg("line", { x1: 0, x2: "100%", y1: `${100 - share * 100}%`, y2: `${100 - share * 100}%` }),
    svg("text", { x: -8, y: `${100 - share * 100}%`, dy: 4, "text-anchor": "end" }, format(top * share)),
  ]);
  const times = [
    svg("text", { x: 0, y: "100%", dy: 17 }, `${duration(span)} ago`),
    svg("text", { x: "100%", y: "100%", dy: 17, "text-anchor": "end" }, "now"),
  ];
  const lines = series.map(({ value }, index) => {
    const runs = runsOf(value).map((run) =>
      run.map(([at, number]) => [100 - ((now - at) / span) * 100, 100 - (number / top) * 100]),
    );
    const areas = runs.map((run) => `M${run[0]?.[0]},100L${run.join("L")}V100Z`);
    const strokes = runs.map((run) => `M${run.join("L")}h0`);
    return svg(
      "g",
      { class: `series-${index}` },
      svg("path", { class: "area", d: areas.join("") }),
      svg("path", { class: "line", d: strokes.join("") }),
    );
  });
  const legend = series.map(({ name, value }, index) =>
    html("span", { class: `swatch series-${index}` }, `${name} `, html("strong", {}, format(last && value(last)))),
  );
  const label = series.map(({ name }, index) => `${name}: at most ${format(peaks[index])}`).join(". ");
  const plot = svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, lines);
  return html(
    "figure",
    { class: "chart" },
    html("figcaption", {}, legend),
    html("div", {}, svg("svg", { role: "img", "aria-label": label }, grid, times, plot)),
  );
}

/** The stretches of samples without a gap. @param {Series["value"]} value */
function runsOf(value) {
  /** @type {[number, number][][]} */
  const runs = [];
  let lastAt = -Infinity;
  for (const sample of history) {
    const number = value(sample);
    if (number !== undefined && sample.at - lastAt > GAP_MS) runs.push([]);
    if (number !== undefined) runs.at(-1)?.push([sample.at, number]);
    lastAt = number === undefined ? -Infinity : sample.at;
  }
  return runs;
}

/** A round number above this one, with a round half. @param {number} number */
function roundedUp(number) {
  if (number === 0) return 2;
  const unit = 10 ** Math.floor(Math.log10(number));
  return unit * ([2, 4, 6, 8].find((factor) => factor * unit >= number) ?? 10);
}
