// The queues of a bucket, with their backlog and their dead letters.

import { get, hasBucket, path } from "../api.js";
import { fromText, line } from "../bytes.js";
import { count } from "../format.js";
import { nothing, pager, scanPage } from "../paging.js";
import { addView } from "../view.js";
import { badge, bar, bucketForm, card, note, prose, shownRefusal, table } from "../widgets.js";

/** @typedef {{ name: string, waiting: number, leased: number, dead: number, sent: number, acknowledged: number }} Queue */

addView({
  id: "queues",
  title: "Queues",
  isStill: true,
  async draw(parameters) {
    const bucket = parameters.get("bucket") ?? "queues";
    return [
      bucketForm(bucket),
      card("Messages by queue", await list(bucket, parameters.get("cursor")).catch(shownRefusal)),
    ];
  },
});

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
