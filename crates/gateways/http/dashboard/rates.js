// Rates and latencies over time, from the differences between two reports of each node.

/** @import { Load, Member, Status } from "./cluster.js" */

/**
 * The requests per second in one interval. `reads` and `writes` are histograms of durations.
 * @typedef {{ reads: number[], writes: number[], rejected: number, unknown: number }} Rates
 * @typedef {{ at: number, all: Rates | undefined, tombstones: number }} Sample
 */

export const HISTORY_MS = 15 * 60_000;

/** @type {Sample[]} */
export const history = [];
/** The rates of each node in the last interval. @type {Map<string, Rates>} */
export const latest = new Map();
/** @type {Map<string, Member>} */
let before = new Map();

/** @param {Status} status */
export function record(status) {
  latest.clear();
  for (const { id, own, incarnation } of status.nodes) {
    const old = before.get(id);
    // The counters begin again with each start.
    const rates = own?.load && old?.own?.load && old.incarnation === incarnation && between(old.own.load, own.load);
    if (rates) latest.set(id, rates);
  }
  before = new Map(status.nodes.map((node) => [node.id, node]));
  const at = Date.now();
  const all = latest.size > 0 ? [...latest.values()].reduce(added) : undefined;
  history.push({ at, all, tombstones: sum(status.nodes.map((node) => node.own?.tombstones ?? 0)) });
  history.splice(
    0,
    history.findIndex((sample) => sample.at >= at - HISTORY_MS),
  );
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

/** @param {Load} old @param {Load} now @returns {Rates | undefined} */
function between(old, now) {
  const seconds = (now.at_ms - old.at_ms) / 1000;
  const [reads, writes] = [combined(now.reads, old.reads, -1), combined(now.writes, old.writes, -1)];
  if (seconds <= 0 || [...reads, ...writes].some((count) => count < 0)) return undefined;
  return {
    reads: reads.map((count) => count / seconds),
    writes: writes.map((count) => count / seconds),
    rejected: (now.rejected - old.rejected) / seconds,
    unknown: (now.unknown - old.unknown) / seconds,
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
