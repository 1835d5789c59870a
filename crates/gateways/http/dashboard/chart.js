// Charts of up to one hour.

import { html, svg } from "./dom.js";
import { duration, rate, size } from "./format.js";
import { HISTORY_MS, percentile, points, recordedMs, sum } from "./rates.js";
import { current, go } from "./view.js";
import { choice } from "./widgets.js";

/** @import { Point, Rates } from "./rates.js" */
/** @typedef {{ name: string, colour?: string, value: (point: Point) => number | undefined }} Series */

const SPANS_MINUTES = [1, 2, 5, 15, 30, 60];
const POINTS_MAX = 180;
const STEP_MS_MIN = 2000;

/** The choice of the time that the charts of a view cover. */
export function spanForm() {
  const { view, parameters } = current();
  const onchange = (/** @type {Event} */ event) =>
    go(view.id, { minutes: /** @type {HTMLSelectElement} */ (event.target).value });
  const name = (/** @type {string} */ minutes) => (minutes ? `${minutes} min` : "all");
  const field = choice("Span", "minutes", ["", ...SPANS_MINUTES.map(String)], parameters.get("minutes") ?? "", name);
  return html("form", { class: "corner", onchange }, field);
}

function spanMs() {
  const wanted = Number(current().parameters.get("minutes")) * 60_000 || recordedMs();
  return SPANS_MINUTES.map((minutes) => minutes * 60_000).find((span) => span >= wanted) ?? HISTORY_MS;
}

export function rateChart() {
  const reads = { name: "Reads", value: (/** @type {Point} */ { all }) => all && sum(all.reads) };
  return chart([reads, { name: "Writes", value: ({ all }) => all && sum(all.writes) }], rate);
}

/** @param {(rates: Rates) => number[]} histogram */
export function latencyChart(histogram) {
  const of =
    (/** @type {number} */ share) =>
    (/** @type {Point} */ { all }) =>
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
  const span = spanMs();
  const history = points(span, Math.max(STEP_MS_MIN, span / POINTS_MAX));
  const last = history.at(-1);
  const now = last?.at ?? 0;
  const peaks = series.map(({ value }) => Math.max(0, ...history.map((point) => value(point) ?? 0)));
  const peak = Math.max(...peaks);
  const top = format === size ? 2 ** Math.ceil(Math.log2(Math.max(2, peak))) : roundedUp(peak);
  const grid = [0, 0.5, 1].map((share) => [
    svg("line", { x1: 0, x2: "100%", y1: `${100 - share * 100}%`, y2: `${100 - share * 100}%` }),
    svg("text", { x: -8, y: `${100 - share * 100}%`, dy: 4, "text-anchor": "end" }, format(top * share)),
  ]);
  const times = [
    svg("text", { x: 0, y: "100%", dy: 17 }, `${duration(span)} ago`),
    svg("text", { x: "100%", y: "100%", dy: 17, "text-anchor": "end" }, "now"),
  ];
  const lines = series.map(({ value, colour }, index) => {
    const runs = runsOf(history, value).map((run) =>
      run.map(([at, number]) => [100 - ((now - at) / span) * 100, 100 - (number / top) * 100]),
    );
    const areas = runs.map((run) => `M${run[0]?.[0]},100L${run.join("L")}V100Z`);
    const strokes = runs.map((run) => `M${run.join("L")}h0`);
    return svg(
      "g",
      { class: colour ?? `series-${index}` },
      series.length <= 2 && svg("path", { class: "area", d: areas.join("") }),
      svg("path", { class: "line", d: strokes.join("") }),
    );
  });
  const legend = series.map(({ name, value, colour }, index) =>
    html(
      "span",
      { class: `swatch ${colour ?? `series-${index}`}` },
      `${name} `,
      html("strong", {}, format(last && value(last))),
    ),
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

/** The stretches of points without a gap. @param {Point[]} history @param {Series["value"]} value */
function runsOf(history, value) {
  /** @type {[number, number][][]} */
  const runs = [[]];
  for (const point of history) {
    const number = value(point);
    if (number === undefined) runs.push([]);
    else runs.at(-1)?.push([point.at, number]);
  }
  return runs.filter((run) => run.length > 0);
}

/** A round number above this one, with a round half. @param {number} number */
function roundedUp(number) {
  if (number === 0) return 2;
  const unit = 10 ** Math.floor(Math.log10(number));
  return unit * ([2, 4, 6, 8].find((factor) => factor * unit >= number) ?? 10);
}
