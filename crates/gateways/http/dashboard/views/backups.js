// The schedule of backups, the last good one, and the restores that have not ended.

import { get } from "../api.js";
import { cluster } from "../cluster.js";
import { html } from "../dom.js";
import { count, duration, sentence, time } from "../format.js";
import { addView } from "../view.js";
import { badge, bar, card, note, prose, table } from "../widgets.js";

/** @import { Backups } from "../cluster.js" */

addView({
  id: "backups",
  title: "Backups",
  async draw() {
    /** @type {Backups} */
    const backups = cluster.backups ?? (await get("v1/backups"));
    const restores = backups.restores.map(({ bucket, backup, done }) => [
      bucket,
      html("bdi", {}, backup),
      [bar(done), `${Math.floor(100 * done)} %`],
    ]);
    return [
      card("Last good backup", last(backups)),
      card("Schedule", schedule(backups)),
      restores.length > 0 &&
        card("Restores that have not ended", table("Restores", ["Bucket", "Backup", "Done"], restores)),
    ];
  },
});

/** @param {Backups} backups */
function last({ last, now_ms }) {
  if (!last) return note(prose("There is no backup yet. `slipring backup create TARGET` takes one."));
  const row = [
    html("bdi", {}, last.id),
    html("bdi", {}, last.target),
    time(last.started_ms),
    duration(Math.max(0, now_ms - last.started_ms)),
  ];
  return table("Last good backup", ["Backup", "Target", "Started", "#Age"], [row]);
}

/** @param {Backups} backups */
function schedule({ schedule, failure }) {
  if (!schedule) return note(prose("There is no schedule. `slipring backup schedule TARGET --every 1h` sets one."));
  const state = failure
    ? [badge("bad", "failing"), html("small", { class: "below long" }, sentence(failure.message))]
    : badge("good", "active");
  const row = [
    html("bdi", {}, schedule.target),
    state,
    schedule.key_file ? "yes" : "no",
    duration(schedule.every_ms),
    count(schedule.keep),
  ];
  return table("Schedule", ["Target", "State", "Encrypted", "#Interval", "#Full backups kept"], [row]);
}
