// The lists or the streams of a bucket, with the lengths that this page has sampled.
//
// The cost does not grow with the bucket: a search ends after one page, and a sample is one pipeline for the keys that it found.

import { ApiError, refusal } from "./api.js";
import { toBase64 } from "./bytes.js";
import { html, svg } from "./dom.js";
import { count, duration, UNKNOWN } from "./format.js";
import { keyPage, nothing, PAGE_ITEMS, pager } from "./paging.js";
import { pipeline } from "./redis.js";
import { bar, card, keyLink, refused, table } from "./widgets.js";

/** @typedef {{ at: number, length: number }} Sample */
/** @typedef {{ key: Uint8Array, length?: number, samples: Sample[] }} Row */

export const KINDS = [
  { type: "list", title: "Lists", command: "LLEN" },
  { type: "stream", title: "Streams", command: "XLEN" },
];
const HISTORY_MS = 300_000;
/** A list without elements does not exist, but keeps its row while there is room. */
const ROWS_MAX = 2 * PAGE_ITEMS;
const SEARCH_PAUSE_MS_MIN = 10_000;
/** A search that has reached the end of the bucket is repeated after so many times its duration. */
const SEARCH_PAUSE_FACTOR = 50;

export class Lengths {
  /** @type {Row[]} */
  #rows = [];
  /** @type {string | undefined} */
  #next;
  #searchAt = 0;
  /** @type {ApiError | undefined} */
  #searchError;
  /** @type {ApiError | undefined} */
  #sampleError;

  /** @param {(typeof KINDS)[number]} kind @param {string} bucket @param {string | null} position */
  constructor(kind, bucket, position) {
    this.kind = kind;
    this.bucket = bucket;
    this.position = position;
  }

  get error() {
    return this.#sampleError ?? this.#searchError;
  }

  /** Samples the lengths, after a search for keys if that is due or wanted. */
  async refresh(wantsSearch = false) {
    const searches = wantsSearch || performance.now() >= this.#searchAt;
    if (searches) await this.#search();
    await this.#sample();
    // Between two searches the rows keep their places, so that a link does not move away from the pointer.
    if (searches) this.#rows = this.#rows.toSorted((one, other) => (other.length ?? 0) - (one.length ?? 0));
  }

  card() {
    const { type, title } = this.kind;
    const most = Math.max(1, ...this.#rows.map((row) => row.length ?? 0));
    const rows = this.#rows.map(({ key, length, samples }) => [
      keyLink(this.bucket, key),
      length === undefined ? UNKNOWN : [bar(length / most), count(length)],
      length === undefined ? UNKNOWN : trend(samples),
    ]);
    return card(
      `${title} in ${this.bucket}`,
      rows.length > 0 ? table(title, ["Key", "#Length", "#Trend"], rows) : !this.error && nothing(type, this.#next),
      this.error && refused(this.error),
      pager(type, this.#next),
    );
  }

  async #search() {
    const began = performance.now();
    const page = await keyPage(this.bucket, this.position, ["TYPE", this.kind.type]).catch(refusal);
    const now = performance.now();
    this.#searchAt = now + Math.max(SEARCH_PAUSE_MS_MIN, (now - began) * SEARCH_PAUSE_FACTOR);
    this.#searchError = page instanceof ApiError ? page : undefined;
    if (page instanceof ApiError) return;
    this.#next = page.next;
    if (page.next) this.#searchAt = Number.POSITIVE_INFINITY;
    const known = new Map(this.#rows.map((row) => [toBase64(row.key), row]));
    const found = page.items.map((key) => known.get(toBase64(key)) ?? { key, samples: [] });
    this.#rows = [...new Set([...found, ...this.#rows])].slice(0, ROWS_MAX);
  }

  async #sample() {
    const rows = this.#rows;
    /** @type {(number | ApiError)[]} */
    const replies = await pipeline(
      this.bucket,
      rows.map(({ key }) => [this.kind.command, key]),
    );
    const at = performance.now();
    this.#sampleError = replies.find((reply) => reply instanceof ApiError);
    for (const [index, row] of rows.entries()) {
      const reply = replies[index];
      row.length = typeof reply === "number" ? reply : undefined;
      row.samples = row.samples.filter((sample) => at - sample.at <= HISTORY_MS);
      if (row.length !== undefined) row.samples.push({ at, length: row.length });
    }
  }
}

/** A line from the lowest to the highest length, and the change from the first to the last. @param {Sample[]} samples */
function trend(samples) {
  const first = samples[0];
  const last = samples.at(-1);
  if (!first || !last || last.at - first.at < 1000) return UNKNOWN;
  const spanMs = last.at - first.at;
  const lengths = samples.map((sample) => sample.length);
  const low = Math.min(...lengths);
  const range = Math.max(...lengths) - low;
  const points = samples.map(({ at, length }) => [
    ((at - first.at) / spanMs) * 100,
    range > 0 ? 100 - ((length - low) / range) * 100 : 50,
  ]);
  const change = last.length - first.length;
  const amount = change === 0 ? "±0" : `${change > 0 ? "+" : "−"}${count(Math.abs(change))}`;
  const frame = { class: "series-0", viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" };
  return html(
    "span",
    { class: "trend" },
    svg("svg", frame, svg("path", { class: "line", d: `M${points.join("L")}` })),
    `${amount} in ${duration(Math.round(spanMs / 1000) * 1000)}`,
  );
}
