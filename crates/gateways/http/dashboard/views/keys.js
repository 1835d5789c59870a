// The browser for keys: a page of keys, and for one key its value and its copy on each replica.

import { get, noAnswer, path, refusal, send } from "../api.js";
import { block, fromBase64, fromText, line, toBase64 } from "../bytes.js";
import { nodeName } from "../cluster.js";
import { html, submitted } from "../dom.js";
import { count, counted, size, time, UNKNOWN } from "../format.js";
import { addView, go, link } from "../view.js";
import { badge, bucketField, card, keyLink, nodeLabel, note, refused, table } from "../widgets.js";

/**
 * @typedef {{ dot: string, content: string, bytes: number, written_ms: number, expires_at: number | null, is_latest: boolean }} Version
 * @typedef {{ node: string, is_next: boolean, state: string, problem: string | null, kind: string | null, versions: Version[],
 *   members: number, has_more_members: boolean, purge_rounds_left: number | null, hints_for: string[] }} Copy
 * @typedef {{ slot: number, partition: number, shard: number | null, is_global: boolean, agree: boolean, replicas: Copy[] }} Explanation
 */

const PAGE_KEYS = "25";
const VALUE_BYTES_MAX = 16 * 1024;

addView({
  id: "keys",
  title: "Keys",
  isStill: true,
  async draw(parameters) {
    const bucket = parameters.get("bucket") ?? "default";
    const key = parameters.get("key");
    const onsubmit = (/** @type {Event} */ event) => {
      const field = submitted(event);
      go("keys", { bucket: field("bucket"), ...(field("key") && { key: toBase64(fromText(field("key"))) }) });
    };
    const input = html("input", {
      name: "key",
      placeholder: "Leave empty to list all keys",
      autocomplete: "off",
      spellcheck: "false",
    });
    const [page, details] = await Promise.all([
      list(bucket, parameters.get("cursor") ?? "0", key).catch(shownRefusal),
      key
        ? explain(bucket, key).catch((error) => card("Key", shownRefusal(error)))
        : card("Key", note("Choose a key to see its value and its copies.")),
    ]);
    return [
      html(
        "form",
        { class: "toolbar", onsubmit },
        bucketField(bucket),
        html("label", { class: "wide" }, "Key", input),
        html("button", { class: "primary" }, "Show"),
      ),
      html("div", { class: "browser" }, card(`Keys of ${bucket}`, page), html("div", { class: "stack" }, details)),
    ];
  },
});

/** @param {unknown} error */
function shownRefusal(error) {
  return refused(refusal(error));
}

/** @param {string} bucket @param {string} cursor @param {string | null} chosen */
async function list(bucket, cursor, chosen) {
  /** @type {{ keys: string[], cursor: string }} */
  const page = await get(path`v1/kv/${bucket}?key_encoding=base64&count=${PAGE_KEYS}&cursor=${cursor}`);
  const items = page.keys.map((key) =>
    html("li", { "aria-current": key === chosen && "true" }, keyLink(bucket, fromBase64(key), { cursor })),
  );
  return [
    items.length > 0 ? html("ul", { class: "keys" }, items) : note("This page has no key that you may list."),
    html(
      "p",
      { class: "pages" },
      page.cursor !== "0" && html("a", { href: link("keys", { bucket, cursor: page.cursor }) }, "Next page"),
      cursor !== "0" && html("a", { href: link("keys", { bucket }) }, "First page"),
    ),
  ];
}

/** @param {string} bucket @param {string} key in base64 */
async function explain(bucket, key) {
  // A read repairs the copies, so it comes after the look at them.
  /** @type {Explanation} */
  const { slot, partition, shard, is_global, agree, replicas } = await get(
    path`v1/explain/${bucket}/${key}?key_encoding=base64`,
  );
  const kind = replicas.find((copy) => copy.kind)?.kind;
  const content = !kind
    ? note("No replica that answers has a value.")
    : kind === "string"
      ? await value(bucket, key).catch(shownRefusal)
      : note(`The type of this key is ${kind}. Read it with a Redis client.`);
  const place = `Slot ${slot}, partition ${partition}${shard === null ? "" : `, shard ${shard}`}.`;
  const verdict = agree
    ? badge("good", "all replicas agree")
    : badge("warn", replicas.some((copy) => copy.problem) ? "a copy is unknown" : "the replicas differ");
  return [
    card(line(fromBase64(key), 4096), content),
    card(
      ["Copies ", verdict],
      table("Copies", ["Replica", "State", "Versions", "Hints for"], replicas.map(row)),
      note(place, is_global && " Other regions have further copies."),
    ),
  ];
}

/** @param {Copy} copy */
function row({
  node,
  is_next,
  state,
  problem,
  kind,
  versions,
  members,
  has_more_members,
  purge_rounds_left,
  hints_for,
}) {
  const remarks = [
    problem,
    members > 0 && `${has_more_members ? "over " : ""}${counted(members, "member")}`,
    purge_rounds_left !== null && `${counted(purge_rounds_left, "round")} until the purge`,
  ];
  const version = (/** @type {Version} */ { dot, content, bytes, written_ms, expires_at, is_latest }) =>
    html(
      "div",
      {},
      html("code", {}, dot),
      ` ${content === "value" ? size(bytes) : content}${is_latest || content === "increments" ? "" : " (older)"}`,
      html("small", { class: "below" }, time(written_ms)),
      expires_at !== null && html("small", { class: "below" }, `expires ${time(expires_at)}`),
    );
  return [
    [nodeLabel(node), is_next && html("small", {}, " next")],
    [kind ?? state, remarks.map((remark) => remark && html("small", { class: "below" }, remark))],
    versions.length > 0 ? versions.map(version) : UNKNOWN,
    hints_for.map(nodeName).join(", ") || UNKNOWN,
  ];
}

/** @param {string} bucket @param {string} key */
async function value(bucket, key) {
  const response = await send(path`v1/kv/${bucket}/${key}?key_encoding=base64`);
  if (response.status === 300) {
    /** @type {{ siblings_hex: string[] }} */
    const { siblings_hex } = await response.json().catch(noAnswer);
    const bytes = (/** @type {string} */ hex) =>
      Uint8Array.from(hex.slice(0, 2 * VALUE_BYTES_MAX).match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
    return [
      note(`The key has ${count(siblings_hex.length)} siblings.`),
      siblings_hex.map((hex) => shownValue(bytes(hex), hex.length / 2)),
    ];
  }
  const bytes = new Uint8Array(await response.arrayBuffer().catch(noAnswer));
  return shownValue(bytes.subarray(0, VALUE_BYTES_MAX), bytes.length);
}

/** @param {Uint8Array} begin @param {number} length */
function shownValue(begin, length) {
  const isCut = begin.length < length;
  return [block(begin, isCut), note(isCut ? `The first ${size(begin.length)} of ${size(length)}.` : size(length))];
}
