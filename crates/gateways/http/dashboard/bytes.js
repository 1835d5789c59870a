// Keys and values: any bytes, shown as text that cannot pass for something else.

import { escaped, html, INVISIBLE } from "./dom.js";

/** Also the spaces that look like a plain one, and plain ones at the edges. */
const MARKED = new RegExp(`(${INVISIBLE.source}|[^\\P{Zs} ]|^ | $)`, "u");
const KEY_CHARACTERS_MAX = 120;

/** @param {string} text */
export function fromText(text) {
  return new TextEncoder().encode(text);
}

/** @param {string} text */
export function fromBase64(text) {
  return Uint8Array.from(atob(text.replaceAll("-", "+").replaceAll("_", "/")), (letter) => letter.charCodeAt(0));
}

/** @param {Uint8Array} bytes */
export function toBase64(bytes) {
  const text = btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
  return text.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

/** The bytes of a field that a response has as `name` or as `name_base64`. @param {object} object @param {string} name */
export function field(object, name) {
  const fields = /** @type {Record<string, string | undefined>} */ (object);
  const base64 = fields[`${name}_base64`];
  return base64 === undefined ? fromText(fields[name] ?? "") : fromBase64(base64);
}

/** One line, cut after `limit` characters. @param {Uint8Array} bytes the beginning of `length` bytes */
export function line(bytes, limit = KEY_CHARACTERS_MAX, length = bytes.length) {
  const { characters, isText } = decoded(bytes, bytes.length < length);
  const isCut = characters.length > limit || bytes.length < length;
  const rest = isCut && html("span", { class: "escape" }, `… ${length} bytes`);
  const empty = bytes.length === 0 && html("span", { class: "escape" }, "empty");
  return html("bdi", { class: "data", dir: "ltr" }, marked(characters.slice(0, limit), isText, false), rest, empty);
}

/** A value with its line breaks. @param {Uint8Array} bytes @param {boolean} isCut whether the value has more bytes */
export function block(bytes, isCut) {
  const { characters, isText } = decoded(bytes, isCut);
  const attributes = { class: "data value", dir: "ltr", tabindex: 0, role: "group", "aria-label": "Value" };
  return html("pre", attributes, marked(characters, isText, isText));
}

/** The characters of UTF-8, or else one for each byte. @param {Uint8Array} bytes @param {boolean} isCut */
function decoded(bytes, isCut) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes, { stream: isCut });
    return { characters: [...text], isText: true };
  } catch {
    return { characters: Array.from(bytes, (byte) => String.fromCharCode(byte)), isText: false };
  }
}

/** Escapes have their own look, so they differ from the same letters in a key. @param {string[]} characters @param {boolean} isText @param {boolean} hasLines */
function marked(characters, isText, hasLines) {
  const asByte = (/** @type {string} */ byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`;
  const pieces = characters.join("").split(isText ? MARKED : /([^ -~]+)/);
  return pieces.map((piece, index) => {
    if (index % 2 === 0) return piece || null;
    if (hasLines && piece === "\n") return html("br");
    return html("span", { class: "escape" }, isText ? escaped(piece) : Array.from(piece, asByte).join(""));
  });
}
