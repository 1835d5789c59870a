// Pages of a fixed size, from scans that return any number of items in each step.
//
// A position is `CURSOR.COUNT.SKIP`: the step that contains the first item, and the items before it in that step.

import { html } from "./dom.js";
import { bytesOf, command } from "./redis.js";
import { current, link } from "./view.js";
import { note } from "./widgets.js";

/** @import { Bulk, Command } from "./redis.js" */
/** @template T @typedef {{ items: T[], next: string | undefined }} Page */

export const PAGE_ITEMS = 25;
const STEP_KEYS_MAX = 1000;
/** A search with few matches pauses after this time, so that it never reads a large bucket unasked. */
const SEARCH_MS = 3000;

/**
 * @template T @param {string | null} position
 * @param {(cursor: string, count: number) => Promise<[string, T[]]>} step returns the next cursor and some items
 * @returns {Promise<Page<T>>}
 */
export async function scanPage(position, step, size = PAGE_ITEMS, countMax = size) {
  const parts = position?.split(".") ?? [];
  let cursor = parts[0] || "0";
  let count = Math.min(countMax, Number(parts[1]) || size);
  let skip = Number(parts[2]) || 0;
  const deadline = performance.now() + SEARCH_MS;
  const items = [];
  do {
    const [next, found] = await step(cursor, count);
    /** @type {number} */
    const end = skip + size - items.length;
    items.push(...found.slice(skip, end));
    if (end < found.length) return { items, next: `${cursor}.${count}.${end}` };
    if (next === "0") return { items, next: undefined };
    if (found.length < size / 2) count = Math.min(countMax, count * 4);
    cursor = next;
    skip = Math.max(0, skip - found.length);
  } while (items.length < size && performance.now() < deadline);
  return { items, next: `${cursor}.${count}.${skip}` };
}

/** @param {string} bucket @param {string | null} position @param {Command} filter options of `SCAN` */
export function keyPage(bucket, position, filter) {
  /** @type {(cursor: string, count: number) => Promise<[string, Uint8Array[]]>} */
  const step = async (cursor, count) => {
    /** @type {[string, Bulk[]]} */
    const [next, keys] = await command(bucket, "SCAN", cursor, "COUNT", count, ...filter);
    return [next, keys.map(bytesOf)];
  };
  return scanPage(position, step, PAGE_ITEMS, STEP_KEYS_MAX);
}

/** The current address with other parameters. An empty value removes its parameter. @param {Record<string, string>} changes */
export function changed(changes) {
  const { view, parameters } = current();
  return link(view.id, { ...Object.fromEntries(parameters), ...changes });
}

/** The links to other pages. @param {string} name the parameter with the position @param {string | undefined} next @param {string} [last] */
export function pager(name, next, last) {
  const to = (/** @type {string} */ position, /** @type {string} */ text) =>
    html("a", { href: changed({ [name]: position }) }, text);
  // The next page comes first, so that its link keeps the focus from page to page.
  return html(
    "p",
    { class: "pages" },
    next && to(next, "Next page"),
    current().parameters.has(name) && to("", "First page"),
    next && last && to(last, "Last page"),
  );
}

/** Stands for a page without rows. @param {string} noun @param {string | undefined} next */
export function nothing(noun, next) {
  if (next) return note(`No ${noun} so far. The search continues on the next page.`);
  return note(`There is no ${current().parameters.has("cursor") ? "further " : ""}${noun} that you may see.`);
}
