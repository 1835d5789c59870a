// The content of a key: the beginning of a string, or one page of a collection.

import { ApiError, noAnswer, path, send } from "./api.js";
import { block, toBase64 } from "./bytes.js";
import { html } from "./dom.js";
import { count, counted, size, time } from "./format.js";
import { PAGE_ITEMS, pager, scanPage } from "./paging.js";
import { command, pairs, shown } from "./redis.js";
import { note, table } from "./widgets.js";

/** @import { Children } from "./dom.js" */
/** @import { Page } from "./paging.js" */
/** @import { Bulk } from "./redis.js" */
/** @typedef {{ bucket: string, key: Uint8Array, from: string | null, rows: number }} Range */
/** @typedef {{ length: string, nouns: [string, string], titles: string[], read: (range: Range) => Promise<Page<Children>> }} Collection */

const VALUE_BYTES_MAX = 16 * 1024;
const MEMBER_CHARACTERS_MAX = 500;
const ENTRY_FIELDS_MAX = 20;

/** The collections by their type. `length` is the command that counts. @type {Record<string, Collection>} */
export const COLLECTIONS = {
  hash: {
    length: "HLEN",
    nouns: ["field", "fields"],
    titles: ["Field", "Value"],
    read: (range) => scanned("HSCAN", range),
  },
  list: {
    length: "LLEN",
    nouns: ["element", "elements"],
    titles: ["#Index", "Element"],
    read: (range) => ranked("LRANGE", range),
  },
  set: { length: "SCARD", nouns: ["member", "members"], titles: ["Member"], read: (range) => scanned("SSCAN", range) },
  zset: {
    length: "ZCARD",
    nouns: ["member", "members"],
    titles: ["#Rank", "Member", "#Score"],
    read: (range) => ranked("ZRANGE", range),
  },
  stream: { length: "XLEN", nouns: ["entry", "entries"], titles: ["Entry, the latest first", "Fields"], read: entries },
};

/** @param {string} bucket @param {Uint8Array} key @param {string} type @param {string | null} from @param {number | undefined} length */
export async function content(bucket, key, type, from, length) {
  const collection = COLLECTIONS[type];
  if (!collection) return string(bucket, key);
  const { items, next } = await fitting(collection, { bucket, key, from, rows: PAGE_ITEMS });
  const last = length && ["list", "zset"].includes(type) ? String(Math.max(0, length - PAGE_ITEMS)) : undefined;
  if (items.length === 0)
    return [note(`There are no ${from ? "further " : ""}${collection.nouns[1]}.`), pager("from", next)];
  return [
    html("div", { class: `members ${type}` }, table("Content", collection.titles, items)),
    pager("from", next, last),
  ];
}

/** A page, with fewer rows if the node rejects its reply as too large. @param {Collection} collection @param {Range} range @returns {Promise<Page<Children>>} */
function fitting(collection, range) {
  return collection.read(range).catch((error) => {
    if (!(error instanceof ApiError && error.status === 400 && range.rows > 1)) throw error;
    return fitting(collection, { ...range, rows: Math.ceil(range.rows / 5) });
  });
}

/** @param {Bulk} bulk */
function member(bulk) {
  return shown(bulk, MEMBER_CHARACTERS_MAX);
}

/** @param {"HSCAN" | "SSCAN"} name @param {Range} range */
async function scanned(name, { bucket, key, from, rows }) {
  /** @type {(cursor: string, count: number) => Promise<[string, Bulk[][]]>} */
  const step = async (cursor, count) => {
    /** @type {[string, Bulk[]]} */
    const [next, found] = await command(bucket, name, key, cursor, "COUNT", count);
    return [next, name === "HSCAN" ? pairs(found) : found.map((one) => [one])];
  };
  const { items, next } = await scanPage(from, step, rows);
  return { items: items.map((cells) => cells.map(member)), next };
}

/** @param {"LRANGE" | "ZRANGE"} name @param {Range} range */
async function ranked(name, { bucket, key, from, rows }) {
  const first = Math.max(0, Number.parseInt(from ?? "", 10) || 0);
  const options = name === "ZRANGE" ? ["WITHSCORES"] : [];
  /** @type {Bulk[]} */
  const reply = await command(bucket, name, key, first, first + withLookahead(rows) - 1, ...options);
  const found = name === "ZRANGE" ? pairs(reply) : reply.map((one) => [one]);
  const items = found.slice(0, rows).map((cells, at) => [count(first + at), ...cells.map(member)]);
  return { items, next: found.length === withLookahead(rows) ? String(first + rows) : undefined };
}

/** @param {Range} range */
async function entries({ bucket, key, from, rows }) {
  /** @type {[string, Bulk[]][]} */
  const found = await command(bucket, "XREVRANGE", key, from ? `(${from}` : "+", "-", "COUNT", withLookahead(rows));
  const items = found.slice(0, rows).map(([id, flat]) => {
    const fields = pairs(flat.slice(0, 2 * ENTRY_FIELDS_MAX));
    const hidden = flat.length / 2 - fields.length;
    return [
      [shown(id), html("small", { class: "below" }, time(Number.parseInt(id, 10)))],
      [
        html(
          "dl",
          {},
          fields.map(([name, value]) => [html("dt", {}, shown(name)), html("dd", {}, member(value))]),
        ),
        hidden > 0 && html("small", {}, `and ${counted(hidden, "more field")}`),
      ],
    ];
  });
  return { items, next: found.length === withLookahead(rows) ? found[rows - 1]?.[0] : undefined };
}

/** One more row tells whether a page follows. A row that fills a reply alone leaves no room for it. @param {number} rows */
function withLookahead(rows) {
  return rows > 1 ? rows + 1 : 1;
}

/** Unlike `GETRANGE`, this route also returns siblings. @param {string} bucket @param {Uint8Array} key */
async function string(bucket, key) {
  const response = await send(path`v1/kv/${bucket}/${toBase64(key)}?key_encoding=base64`);
  if (response.status === 300) {
    /** @type {{ siblings_hex: string[] }} */
    const { siblings_hex } = await response.json().catch(noAnswer);
    const bytes = (/** @type {string} */ hex) =>
      Uint8Array.from(hex.slice(0, 2 * VALUE_BYTES_MAX).match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
    return [
      note(`The key has ${count(siblings_hex.length)} siblings.`),
      siblings_hex.map((hex) => value(bytes(hex), hex.length / 2)),
    ];
  }
  const begin = await beginning(response).catch(noAnswer);
  return value(begin, Math.max(begin.length, Number(response.headers.get("Content-Length"))));
}

/** Receives only the part of a value that is shown. @param {Response} response */
async function beginning(response) {
  const reader = response.body?.getReader();
  const bytes = new Uint8Array(VALUE_BYTES_MAX);
  let length = 0;
  while (length < bytes.length) {
    const chunk = (await reader?.read())?.value?.subarray(0, bytes.length - length);
    if (!chunk) break;
    bytes.set(chunk, length);
    length += chunk.length;
  }
  await reader?.cancel();
  return bytes.subarray(0, length);
}

/** @param {Uint8Array} begin @param {number} length */
function value(begin, length) {
  const isCut = begin.length < length;
  return [block(begin, isCut), isCut && note(`The first ${size(begin.length)} of ${size(length)}.`)];
}
