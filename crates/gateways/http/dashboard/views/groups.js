// The consumer groups of streams with their lag, and the consumers of one group.

import { ApiError } from "../api.js";
import { line, toBase64 } from "../bytes.js";
import { strongBuckets } from "../cluster.js";
import { html } from "../dom.js";
import { count, duration } from "../format.js";
import { changed, keyPage, nothing, pager } from "../paging.js";
import { bytesOf, command, pipeline, record, shown } from "../redis.js";
import { addView, bytesParameter } from "../view.js";
import { bar, bucketForm, card, keyLink, note, refused, shownRefusal, table } from "../widgets.js";

/** @import { Bulk } from "../redis.js" */
/** @typedef {{ stream: Uint8Array, name: Bulk, consumers: number, pending: number, lag: number | null, "last-delivered-id": string }} Group */

const ROWS_MAX = 200;

addView({
  id: "groups",
  title: "Consumer groups",
  isStill: true,
  async draw(parameters) {
    const usual = strongBuckets()?.find((name) => !["locks", "queues"].includes(name));
    const bucket = parameters.get("bucket") ?? usual ?? "default";
    const stream = bytesParameter(parameters, "stream");
    const group = bytesParameter(parameters, "group");
    return [
      note(
        "The lag is the number of entries that a group has yet to read. Pending entries are read, but not acknowledged.",
      ),
      bucketForm(bucket),
      card(
        stream ? ["Groups of ", line(stream)] : `Groups in ${bucket}`,
        await groups(bucket, stream, parameters.get("cursor")).catch(shownRefusal),
        stream && html("p", { class: "pages" }, html("a", { href: changed({ stream: "", group: "" }) }, "All streams")),
      ),
      stream &&
        group &&
        card(["Consumers of ", line(group)], await consumers(bucket, stream, group).catch(shownRefusal)),
    ];
  },
});

/** @param {string} bucket @param {Uint8Array | undefined} only @param {string | null} position */
async function groups(bucket, only, position) {
  const { items, next } = only
    ? { items: [only], next: undefined }
    : await keyPage(bucket, position, ["TYPE", "stream"]);
  /** @type {(unknown[][] | ApiError)[]} */
  const replies = await pipeline(
    bucket,
    items.map((stream) => ["XINFO", "GROUPS", stream]),
  );
  /** @type {Group[]} */
  const all = replies.flatMap((reply, at) =>
    reply instanceof ApiError ? [] : reply.map((flat) => ({ ...record(flat), stream: items[at] })),
  );
  all.sort((one, other) => (other.lag ?? 0) - (one.lag ?? 0));
  const rows = all
    .slice(0, ROWS_MAX)
    .map(({ stream, name, consumers, pending, lag, "last-delivered-id": last }) => [
      keyLink(bucket, stream),
      html("a", { href: changed({ stream: toBase64(stream), group: toBase64(bytesOf(name)) }) }, shown(name)),
      lag === null ? "unknown" : [bar(lag / (all[0]?.lag || 1)), count(lag)],
      count(pending),
      count(consumers),
      shown(last),
    ]);
  const error = replies.find((reply) => reply instanceof ApiError);
  const titles = ["Stream", "Group", "#Lag", "#Pending", "#Consumers", "Last delivered"];
  return [
    rows.length > 0 ? table("Consumer groups", titles, rows) : !error && nothing("consumer group", next),
    all.length > ROWS_MAX && note(`The ${ROWS_MAX} groups with the most lag, of ${count(all.length)}.`),
    error && refused(error),
    !only && pager("cursor", next),
  ];
}

/** @param {string} bucket @param {Uint8Array} stream @param {Uint8Array} group */
async function consumers(bucket, stream, group) {
  /** @type {unknown[][]} */
  const reply = await command(bucket, "XINFO", "CONSUMERS", stream, group);
  /** @type {{ name: Bulk, pending: number, idle: number }[]} */
  const all = reply.map(record).sort((one, other) => other.pending - one.pending);
  const rows = all.slice(0, ROWS_MAX).map(({ name, pending, idle }) => [shown(name), count(pending), duration(idle)]);
  return [
    rows.length > 0 ? table("Consumers", ["Consumer", "#Pending", "#Idle"], rows) : note("The group has no consumer."),
    all.length > ROWS_MAX && note(`The ${ROWS_MAX} consumers with the most pending entries, of ${count(all.length)}.`),
  ];
}
