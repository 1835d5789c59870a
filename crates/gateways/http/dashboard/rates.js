// The counters of each node during the last hour, and the rates between two of their samples.

import { ApiError, get, refusal } from "./api.js";

/** @import { Load, Status } from "./cluster.js" */

/**
 * @typedef {{ load: Load, cpu_ms?: number | null, resident_bytes?: number | null, tombstones: number }} Counters
 * @typedef {{ node: string, incarnation: number, samples: Counters[] }} NodeSamples
 * @typedef {Counters & { at: number, incarnation: number }} Sample `at` is on the clock of the browser
 * @typedef {{ reads: number[], writes: number[], rejected: number, unknown: number }} Rates per second, with histograms of durations
 * @typedef {Rates & { cores: number | undefined, resident: number | undefined, tombstones: number }} Usage
 * @typedef {{ at: number, all: Rates | undefined, nodes: Map<string, Usage> }} Point
 */

export const HISTORY_MS = 60 * 60_000;
/** Nodes store a sample every 10 s. A longer time without one is a gap. */
const GAP_MS = 15_000;
/** The page's own, denser samples stay so long. */
const DENSE_MS = 5 * 60_000;
const TIMEOUT_MS = 5000;

/** The samples of each node, the oldest first. @type {Map<string, Sample[]>} */
const tracks = new Map();
/** The usage of each node that has answered the last request. @type {Map<string, Usage>} */
export const latest = new Map();
let recordedAt = 0;

/** Asks for the samples that the page lacks. @param {Status} status */
export async function record(status) {
  const known = status.nodes.filter((node) => node.own).map(({ id }) => tracks.get(id)?.at(-1)?.at ?? 0);
  const span = Math.max(0, Math.min(HISTORY_MS, Date.now() - Math.min(...known)));
  /** @type {Promise<{ nodes: NodeSamples[] }>} */
  const request = get(`v1/cluster/timeline?span_ms=${span < GAP_MS ? 0 : span}`, TIMEOUT_MS);
  const timeline = await request.catch(refusal);
  latest.clear();
  recordedAt = Date.now();
  if (timeline instanceof ApiError) return;
  for (const { id, own, incarnation } of status.nodes) {
    const answer = timeline.nodes.find(({ node }) => node === id);
    if (answer) append(answer);
    // During an upgrade, other nodes report only their present load.
    else if (own?.load)
      append({ node: id, incarnation, samples: [{ load: own.load, tombstones: own.tombstones ?? 0 }] });
  }
  for (const [id, track] of tracks) {
    const kept = thinned(track);
    if (kept.length > 0) tracks.set(id, kept);
    else tracks.delete(id);
  }
}

/** @param {NodeSamples} answer */
function append({ node, incarnation, samples }) {
  const track = tracks.get(node) ?? [];
  // Only ages are taken from the node, so a wrong clock on either side shifts nothing.
  const offset = recordedAt - (samples.at(-1)?.load.at_ms ?? 0);
  const end = Math.min(track.at(-1)?.at ?? 0, recordedAt - 1);
  const added = samples.map((sample) => ({ ...sample, incarnation, at: sample.load.at_ms + offset }));
  const joined = [...track.filter(({ at }) => at <= end), ...added.filter(({ at }) => at > end)];
  tracks.set(node, joined);
  const usage = usageAt(joined, recordedAt, 1000);
  if (usage) latest.set(node, usage);
}

/** @param {Sample[]} track */
function thinned(track) {
  const slot = (/** @type {Sample | undefined} */ sample) => Math.floor((sample?.at ?? 0) / 10_000);
  return track.filter((sample, index) => {
    const age = recordedAt - sample.at;
    return age < DENSE_MS || (age <= HISTORY_MS && slot(sample) !== slot(track[index - 1]));
  });
}

/** The age of the oldest sample. */
export function recordedMs() {
  return Math.max(0, ...Array.from(tracks.values(), (track) => recordedAt - (track[0]?.at ?? recordedAt)));
}

/** The usage at even steps of a span, and at its end. @param {number} span @param {number} step @returns {Point[]} */
export function points(span, step) {
  const found = [];
  // Fixed times keep the shape of a line while it moves.
  for (let at = Math.ceil((recordedAt - span) / step) * step; at < recordedAt; at += step) {
    const nodes = new Map();
    for (const [id, track] of tracks) {
      const usage = usageAt(track, at, step);
      if (usage) nodes.set(id, usage);
    }
    found.push({ at, nodes });
  }
  found.push({ at: recordedAt, nodes: latest });
  return found.map(({ at, nodes }) => ({
    at,
    nodes,
    all: nodes.size > 0 ? [...nodes.values()].reduce(added) : undefined,
  }));
}

/** The usage between the samples that enclose the `step` before `at`. @param {Sample[]} track @param {number} at @param {number} step */
function usageAt(track, at, step) {
  const index = track.findIndex((sample) => sample.at >= at);
  const now = track[index];
  if (!now) return undefined;
  let old;
  for (let back = index - 1; !old || old.at > now.at - step; back--) {
    // The counters begin again with each start.
    if (track[back]?.incarnation !== now.incarnation) break;
    old = track[back];
  }
  return old && now.at - old.at <= step + 2 * GAP_MS ? between(old, now) : undefined;
}

/** @param {number[]} numbers */
export function sum(numbers) {
  return numbers.reduce((total, number) => total + number, 0);
}

/** The histogram of reads and writes together. @param {Rates} rates */
export function requests({ reads, writes }) {
  return combined(reads, writes, 1);
}

/** The milliseconds that a share of the requests did not exceed. @param {number[]} histogram @param {number} share */
export function percentile(histogram, share) {
  let left = sum(histogram) * share;
  for (const [power, count] of histogram.entries()) {
    // An entry has the durations from half of its limit up to its limit.
    if (count > 0 && left <= count) return (2 ** power * (1 + left / count)) / 2 / 1000;
    left -= count;
  }
  return undefined;
}

/** @param {Sample} earlier @param {Sample} later @returns {Usage | undefined} */
function between({ load: old, cpu_ms: oldCpu }, { load: now, cpu_ms: cpu, resident_bytes, tombstones }) {
  const seconds = (now.at_ms - old.at_ms) / 1000;
  const [reads, writes] = [combined(now.reads, old.reads, -1), combined(now.writes, old.writes, -1)];
  if (seconds <= 0 || [...reads, ...writes].some((count) => count < 0)) return undefined;
  return {
    reads: reads.map((count) => count / seconds),
    writes: writes.map((count) => count / seconds),
    rejected: (now.rejected - old.rejected) / seconds,
    unknown: (now.unknown - old.unknown) / seconds,
    cores: typeof cpu === "number" && typeof oldCpu === "number" ? (cpu - oldCpu) / 1000 / seconds : undefined,
    resident: resident_bytes ?? undefined,
    tombstones,
  };
}

/** @param {Rates} one @param {Rates} other @returns {Rates} */
function added(one, other) {
  return {
    reads: combined(one.reads, other.reads, 1),
    writes: combined(one.writes, other.writes, 1),
    rejected: one.rejected + other.rejected,
    unknown: one.unknown + other.unknown,
  };
}

/** @param {number[]} one @param {number[]} other @param {1 | -1} sign */
function combined(one, other, sign) {
  return one.map((count, index) => count + sign * (other[index] ?? 0));
}
