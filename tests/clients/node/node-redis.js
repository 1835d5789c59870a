// The steps in node-redis; the first argument names the installed version of it, such as `redis5`.
"use strict";

const { setTimeout } = require("node:timers/promises");
const { passwords, secure, serve } = require("./serve.js");

const [library, mode, addresses, database] = process.argv.slice(2);
const redis = require(library);
const urls = addresses.split(",").map((address) => `${secure ? "rediss" : "redis"}://${address}`);
const login = secure && { socket: { tls: true, ca: secure.ca }, username: secure.username, password: secure.password };
const isCluster = mode === "cluster";
// Versions 4 and 5 keep the masters that they know until a node redirects them, which one that is gone does not.
const isRenewed = isCluster && library !== "redis6";
// A client that begins with a master that is gone tries for as long as that is away.
const CONNECT_TIMEOUT_MS = 2000;
let client;

function create() {
  const created = isCluster
    ? redis.createCluster({ rootNodes: urls.map((url) => ({ url })), defaults: { disableOfflineQueue: isRenewed, ...login } })
    : redis.createClient({ url: urls[0], database: Number(database), name: "matrix", ...login });
  // Without a listener a lost connection ends the process.
  return created.on("error", () => {});
}

// Closes the client, without waiting: version 4 first connects to each master, also to one that is gone.
function drop() {
  const closed = async (old) => old.disconnect();
  // Some of its connections were closed already.
  closed(client).catch(() => {});
}

async function connect() {
  for (;;) {
    client = create();
    const connected = client.connect().then(() => true, () => false);
    if (await Promise.race([connected, setTimeout(CONNECT_TIMEOUT_MS, false)])) return;
    drop();
  }
}

async function connectThroughSentinels() {
  const sentinelRootNodes = urls.map((url) => new URL(url)).map(({ hostname, port }) => ({ host: hostname, port: Number(port) }));
  client = redis.createSentinel({
    name: "mymaster",
    sentinelRootNodes,
    nodeClientOptions: { socket: login?.socket, password: passwords.server },
    sentinelClientOptions: { socket: login?.socket, password: passwords.sentinel },
    replicaPoolSize: mode === "replica" ? 1 : 0,
  });
  await client.on("error", () => {}).connect();
}

// Takes a new client after any error that no server has sent.
function renewing(step) {
  return async (...words) => {
    try {
      return await step(...words);
    } catch (error) {
      if (!(error instanceof redis.ErrorReply)) {
        drop();
        await connect();
      }
      throw error;
    }
  };
}

function getBuffer(key) {
  if (redis.commandOptions) return client.get(redis.commandOptions({ returnBuffers: true }), key);
  return client.withTypeMapping({ [redis.RESP_TYPES.BLOB_STRING]: Buffer }).get(key);
}

async function scan(count) {
  const found = [];
  // Version 4 lists a master once for each range of its slots.
  for (const node of isCluster ? new Set(client.masters) : [client]) {
    const one = isCluster ? await client.nodeClient(node) : node;
    // Version 4 gives single keys, later ones pages.
    for await (const keys of one.scanIterator({ COUNT: count })) found.push(...[keys].flat());
  }
  return found;
}

async function pipeline(prefix, count) {
  // Commands of one turn of the event loop are sent together.
  const keys = Array.from({ length: count }, (_, index) => `${prefix}:${index}`);
  await Promise.all(keys.map((key, index) => client.set(key, String(index))));
  return (await Promise.all(keys.map((key) => client.get(key)))).map(Number);
}

async function watch(key) {
  try {
    await client.watch(key);
  } finally {
    await client.unwatch();
  }
}

const steps = {
  name: () => client.clientGetName(),
  put: (key, value, ttl) => client.set(key, value, ttl ? { PX: ttl } : {}),
  get: (key) => client.get(key),
  ttl: (key) => client.pTTL(key),
  binary: async (key, digits) => {
    await client.set(key, Buffer.from(digits, "hex"));
    return (await getBuffer(key)).toString("hex");
  },
  incr: (key) => client.incr(key),
  scan,
  pipeline,
  multi: async (key) => (await client.multi().set(key, "1").incr(key).get(key).exec()).slice(1),
  watch,
};

if (isRenewed) for (const [name, step] of Object.entries(steps)) steps[name] = renewing(step);
(["sentinel", "replica"].includes(mode) ? connectThroughSentinels() : connect()).then(() => serve(steps));
