// The buckets, their policies and their figures.

import { ApiError, get, refusal } from "../api.js";
import { cluster, knownStatus, reported } from "../cluster.js";
import { html } from "../dom.js";
import { count, counted, duration, exactDuration, percent, rate, size, UNKNOWN } from "../format.js";
import { percentile, sum } from "../rates.js";
import { addView, link } from "../view.js";
import { badge, bar, card, note, refused, table } from "../widgets.js";

/** @import { Bucket } from "../cluster.js" */
/** @typedef {{ buckets: { name: string, keys?: number, problem?: string }[] }} Counts */

/** The services that have a view of their own. @type {Record<string, string>} */
const VIEWS = { queue: "queues", lock: "locks", blobs: "blobs" };

/** Rates and percentiles cover about so many milliseconds. */
const RECENT_MS = 10_000;

/** The latest readings, the oldest first. @type {{ at: number, buckets: Bucket[] }[]} */
let readings = [];

addView({
  id: "buckets",
  title: "Buckets",
  section: "Data",
  async draw() {
    const { buckets } = knownStatus();
    const answer = await /** @type {Promise<Counts>} */ (get("v1/cluster/key-counts")).catch(refusal);
    const counts = answer instanceof ApiError ? [] : answer.buckets;
    const rows = buckets.map((bucket) => {
      const { name, number, policy, copies, wanted_copies } = bucket;
      return [
        html("a", { href: link(VIEWS[policy.service] ?? "keys", { bucket: name }) }, name),
        number,
        kind(bucket),
        count(counts.find((other) => other.name === name)?.keys),
        copies < wanted_copies ? badge("warn", `${copies} of ${wanted_copies}`) : copies,
        bucket.shards ? UNKNOWN : `${policy.read_acks ?? "majority"} / ${policy.write_acks ?? "majority"}`,
        policy.engine === "disk" ? `disk, ${policy.durability}` : policy.engine,
        bucket.shards ? UNKNOWN : policy.on_conflict,
        exactDuration(policy.ttl_ms),
      ];
    });
    const titles = [
      "Bucket",
      "#Database",
      "Kind",
      "#Keys",
      "#Copies",
      "Read / write acks",
      "Storage",
      "On conflict",
      "#Time to live",
    ];
    return [
      card(
        counted(buckets.length, "bucket"),
        table("Buckets", titles, rows),
        answer instanceof ApiError && refused(answer),
        counts.map(({ name, problem }) => problem && note(`The keys of ${name} are not counted. ${reported(problem)}`)),
      ),
      usage(buckets),
    ];
  },
});

/** @param {Bucket[]} buckets */
function usage(buckets) {
  const at = cluster.at ?? 0;
  readings = [...readings.filter((reading) => reading.at < at && at - reading.at <= RECENT_MS), { at, buckets }];
  const rows = buckets.flatMap(({ name, policy, figures }) => {
    if (!figures) return [];
    const rates = recentRates(name, figures.commands, at);
    const share = (figures.limit_used_bytes ?? 0) / (policy.max_bytes ?? 1);
    const errors = Object.entries(figures.errors).map(([kind, number]) => `${count(number)} ${kind}`);
    const row = [
      name,
      size(figures.bytes ?? figures.limit_used_bytes),
      policy.max_bytes ? [bar(share), `${percent(share)} of ${size(policy.max_bytes)}`] : UNKNOWN,
      rate(rates && sum(rates)),
      duration(rates && percentile(rates, 0.99)),
      errors.join(", ") || "0",
      count(figures.evicted_keys),
      figures.restorable_age_ms === null ? "no backup" : `${duration(figures.restorable_age_ms)} ago`,
    ];
    return [row];
  });
  const titles = ["Bucket", "#Size", "#Limit", "#Commands", "#p99", "Errors", "#Evicted keys", "#Restorable"];
  return (
    rows.length > 0 &&
    card(
      "Size and use",
      table("Size and use", titles, rows),
      note("Commands cover the last ten seconds. Errors and evictions count since the starts of the nodes."),
    )
  );
}

/** The commands per second since the oldest reading, by duration. @param {string} name @param {number[]} commands @param {number} at */
function recentRates(name, commands, at) {
  const [oldest] = readings;
  const earlier = oldest?.buckets.find((bucket) => bucket.name === name)?.figures?.commands;
  if (!oldest || !earlier || oldest.at === at) return undefined;
  const rates = commands.map((number, index) => ((number - (earlier[index] ?? 0)) * 1000) / (at - oldest.at));
  // The counts fall when a node restarts or does not answer.
  return rates.some((perSecond) => perSecond < 0) ? undefined : rates;
}

/** @param {Bucket} bucket */
function kind({ policy, shards, reads }) {
  const quorum = policy.quorum === "sloppy" ? "sloppy quorum" : "quorum";
  const base = shards ? `strong, ${counted(shards.length, "shard")}` : policy.on_full === "evict" ? "cache" : quorum;
  return [
    base,
    reads === "lease" && "leases",
    policy.scope === "global" && "global",
    policy.service !== "kv" && policy.service,
  ]
    .filter(Boolean)
    .join(", ");
}
