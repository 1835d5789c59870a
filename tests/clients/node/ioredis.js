// The steps in ioredis.
"use strict";

const { passwords, secure, serve } = require("./serve.js");

const [library, mode, addresses, database] = process.argv.slice(2);
const Redis = require(library);
const nodes = addresses.split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const isCluster = mode === "cluster";
const login = secure && { tls: { ca: secure.ca }, username: secure.username, password: secure.password };
const sentinels = {
  sentinels: nodes,
  name: "mymaster",
  password: passwords.server,
  sentinelPassword: passwords.sentinel,
  ...(secure && { enableTLSForSentinelMode: true, sentinelTLS: login.tls }),
};
const server = { sentinel: sentinels, replica: { ...sentinels, role: "slave" } }[mode] ?? nodes[0];
const client = isCluster
  ? new Redis.Cluster(nodes, { enableAutoPipelining: true, redisOptions: login })
  : new Redis({ ...server, db: Number(database), connectionName: "matrix", ...login });
// Without a listener a lost connection is printed at length.
client.on("error", () => {});

async function scan(count) {
  const found = [];
  for (const node of isCluster ? client.nodes("master") : [client]) {
    for await (const keys of node.scanStream({ count })) found.push(...keys);
  }
  return found;
}

async function pipeline(prefix, count) {
  const keys = Array.from({ length: count }, (_, index) => `${prefix}:${index}`);
  if (isCluster) {
    // A pipeline of ioredis takes keys of one master; automatic pipelines take all.
    await Promise.all(keys.map((key, index) => client.set(key, index)));
    return (await Promise.all(keys.map((key) => client.get(key)))).map(Number);
  }
  const queue = client.pipeline();
  keys.forEach((key, index) => queue.set(key, index));
  keys.forEach((key) => queue.get(key));
  return (await queue.exec()).slice(count).map(([, value]) => Number(value));
}

async function multi(key) {
  const [, [, number], [, value]] = await client.multi().set(key, 1).incr(key).get(key).exec();
  return [number, value];
}

async function watch(key) {
  try {
    await client.watch(key);
  } finally {
    await client.unwatch();
  }
}

serve({
  name: () => client.client("GETNAME"),
  put: (key, value, ttl) => (ttl ? client.set(key, value, "PX", ttl) : client.set(key, value)),
  get: (key) => client.get(key),
  ttl: (key) => client.pttl(key),
  binary: async (key, digits) => {
    await client.set(key, Buffer.from(digits, "hex"));
    return (await client.getBuffer(key)).toString("hex");
  },
  incr: (key) => client.incr(key),
  scan,
  pipeline,
  multi,
  watch,
});
