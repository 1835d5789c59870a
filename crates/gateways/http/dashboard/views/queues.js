// The queues of a bucket, with their backlog and their dead letters, and the lists and streams in which Redis clients keep jobs.

import { get, hasBucket, path } from "../api.js";
import { fromText, line } from "../bytes.js";
import { cluster } from "../cluster.js";
import { html, update } from "../dom.js";
import { count } from "../format.js";
import { KINDS, Lengths } from "../lengths.js";
import { nothing, pager, scanPage } from "../paging.js";
import { addView } from "../view.js";
import { badge, bar, bucketForm, card, note, prose, shownRefusal, table } from "../widgets.js";

/** @typedef {{ name: string, waiting: number, leased: number, dead: number, sent: number, acknowledged: number }} Queue */

const SAMPLE_MS = 2000;

/** The lists and the streams of the latest drawing. @type {Lengths[]} */
let watched = [];

addView({
  id: "queues",
  title: "Queues",
  isStill: true,
  forget() {
    watched = [];
  },
  async draw(parameters) {
    const bucket = parameters.get("bucket") ?? "queues";
    const own = lengthsOf(redisBucket(bucket), parameters);
    watched = own;
    const [queues] = await Promise.all([
      list(bucket, parameters.get("cursor")).catch(shownRefusal),
      ...own.map((lengths) => lengths.refresh(true)),
    ]);
    void watch(own);
    return [
      bucketForm(bucket),
      card("Messages by queue", queues),
      own.length > 0 && html("div", { id: "lengths", class: "stack lengths" }, cards(own)),
    ];
  },
});

/** The chosen bucket if it can contain lists and streams, or else the first one that can. @param {string} chosen */
function redisBucket(chosen) {
  if (!cluster.status) return chosen === "queues" ? "default" : chosen;
  const fitting = cluster.status.buckets.filter(({ shards, policy }) => shards?.length && policy.service === "kv");
  return (fitting.find(({ name }) => name === chosen) ?? fitting[0])?.name;
}

/** A page that is drawn again keeps its samples. @param {string | undefined} bucket @param {URLSearchParams} parameters */
function lengthsOf(bucket, parameters) {
  if (!bucket) return [];
  return KINDS.map((kind) => {
    const position = parameters.get(kind.type);
    const same = watched.find((old) => old.kind === kind && old.bucket === bucket && old.position === position);
    return same ?? new Lengths(kind, bucket, position);
  });
}

/** @param {Lengths[]} own */
function cards(own) {
  return own.map((lengths) => lengths.card());
}

/** Keeps the lengths up to date while they are on the page. @param {Lengths[]} own */
async function watch(own) {
  const place = () => (watched === own ? document.getElementById("lengths") : null);
  // A login that the node refuses is not sent again.
  while (!own.some(({ error }) => error?.status === 401)) {
    await new Promise((resolve) => setTimeout(resolve, SAMPLE_MS));
    if (!place()) return;
    await Promise.all(own.map((lengths) => lengths.refresh()));
    const shown = place();
    if (shown) update(shown, cards(own));
  }
}

/** @param {string} bucket @param {string | null} position */
async function list(bucket, position) {
  if (!(await hasBucket(bucket)))
    return note(prose("There is no queue yet. `slipring queue send NAME TEXT` creates one."));
  const { items, next } = await scanPage(position, async (cursor) => {
    /** @type {{ cursor: string, queues: Queue[] }} */
    const page = await get(path`v1/queues?bucket=${bucket}&cursor=${cursor}`);
    return [page.cursor, page.queues];
  });
  const most = Math.max(1, ...items.map((queue) => queue.waiting));
  const rows = items
    .sort((one, other) => other.waiting - one.waiting)
    .map(({ name, waiting, leased, dead, sent, acknowledged }) => [
      line(fromText(name)),
      [bar(waiting / most), count(waiting)],
      count(leased),
      dead > 0 ? badge("warn", count(dead)) : 0,
      count(sent),
      count(acknowledged),
    ]);
  const titles = ["Queue", "#Waiting", "#Leased", "#Dead letters", "#Sent", "#Acknowledged"];
  return [rows.length > 0 ? table("Queues", titles, rows) : nothing("queue", next), pager("cursor", next)];
}
