// The keys with the most requests.

import { get } from "../api.js";
import { field } from "../bytes.js";
import { count } from "../format.js";
import { addView } from "../view.js";
import { bar, card, keyLink, missing, note, table } from "../widgets.js";

addView({
  id: "hot-keys",
  title: "Hot keys",
  async draw() {
    /** @type {{ keys: { bucket: string, reads: number, writes: number }[], silent_nodes: string[] }} */
    const { keys, silent_nodes } = await get("v1/cluster/hot-keys");
    const most = Math.max(...keys.map(({ reads, writes }) => reads + writes));
    const rows = keys.map((hot) => {
      const all = hot.reads + hot.writes;
      return [
        keyLink(hot.bucket, field(hot, "key")),
        hot.bucket,
        count(hot.reads),
        count(hot.writes),
        [bar(all / most), count(all)],
      ];
    });
    return [
      note("While this view is open, all nodes sample the requests of their clients. Large numbers are estimates."),
      card(
        "Requests in one second",
        rows.length > 0
          ? table("Hot keys", ["Key", "Bucket", "#Reads", "#Writes", "#All"], rows)
          : note("No client has used a key that you may read."),
        missing(silent_nodes),
      ),
    ];
  },
});
