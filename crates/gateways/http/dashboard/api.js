// Requests to the public HTTP API of the node that served the page.
//
// The login is only in this module's memory, so it ends with the page.

import { fromText } from "./bytes.js";

const TIMEOUT_MS = 15_000;

/** @type {{ name: string, authorization: string } | undefined} */
let login;

/** A refusal of the node. The status is 0 if the node did not answer. */
export class ApiError extends Error {
  /** @param {number} status @param {string} message */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

export function userName() {
  return login?.name;
}

/** Uses a login from now on, if the node accepts it. Without a name, the secret is a token. @param {string} name @param {string} secret */
export async function logIn(name, secret) {
  const basic = () => `Basic ${btoa(String.fromCharCode(...fromText(`${name}:${secret}`)))}`;
  const authorization = name ? basic() : `Bearer ${encodeURI(secret.trim())}`;
  try {
    await send("v1/layout/moves", TIMEOUT_MS, authorization);
  } catch (error) {
    // The node knows this user, which may still have other permissions.
    if (!(error instanceof ApiError && error.status === 403)) throw error;
  }
  login = { name: name || "a token", authorization };
}

/** A path with parameters that are escaped: path`v1/kv/${bucket}`. @param {TemplateStringsArray} parts @param {string[]} values */
export function path(parts, ...values) {
  return String.raw(parts, ...values.map(encodeURIComponent));
}

/** @template T @param {string} route @returns {Promise<T>} */
export async function get(route, timeoutMs = TIMEOUT_MS) {
  return (await send(route, timeoutMs)).json().catch(noAnswer);
}

/** Runs Redis commands. This is the page's only POST, and the node accepts no write in it. @param {string} bucket @param {unknown[][]} commands */
export async function inspect(bucket, commands) {
  const response = await send(
    path`v1/inspect/${bucket}`,
    TIMEOUT_MS,
    login?.authorization,
    JSON.stringify({ commands }),
  );
  return response.json().catch(noAnswer);
}

/** Ask this before the routes of locks and queues, because they would create their bucket. @param {string} bucket */
export async function hasBucket(bucket) {
  const answer = await get(path`v1/kv/${bucket}?count=1`).catch(refusal);
  if (answer instanceof ApiError && answer.status !== 404) throw answer;
  return !(answer instanceof ApiError);
}

/** The response, if it is no error. @param {string} route @param {string} [json] the body of a POST */
export async function send(route, timeoutMs = TIMEOUT_MS, authorization = login?.authorization, json = undefined) {
  const headers = {
    // With this header, a status 401 does not open the browser's own dialog.
    "X-Requested-With": "slipring-dashboard",
    // A browser adds a login from its own dialog to each request that has none, and no page can end that login.
    ...(authorization ? { Authorization: authorization } : { "X-Slipring-Anonymous": "true" }),
    ...(json && { "Content-Type": "application/json" }),
  };
  const method = json ? "POST" : "GET";
  const signal = AbortSignal.timeout(timeoutMs);
  const response = await fetch(route, { method, body: json, headers, signal, cache: "no-store" }).catch(noAnswer);
  if (response.status < 400) return response;
  const body = await response.json().catch(() => undefined);
  throw new ApiError(response.status, body?.error?.message ?? `the response has the status ${response.status}`);
}

/** Returns an `ApiError` instead of throwing it. Any other error is a bug. @param {unknown} error */
export function refusal(error) {
  if (error instanceof ApiError) return error;
  throw error;
}

/** @returns {never} */
export function noAnswer() {
  throw new ApiError(0, "the node does not answer");
}
