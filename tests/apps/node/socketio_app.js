// Two Socket.IO servers with the adapter for channels or for streams: broadcasts, rooms and requests.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");
const { address, range, run, waitUntil } = require("./workload");

const connect = () => createClient({ socket: address }).connect();
const ADAPTERS = {
  pubsub: async () => require("@socket.io/redis-adapter").createAdapter(await connect(), await connect()),
  streams: async () => require("@socket.io/redis-streams-adapter").createAdapter(await connect()),
};

// Starts a server with one client in a room.
async function start(room) {
  const http = createServer();
  const server = new Server(http, { adapter: await ADAPTERS[process.argv[2]]() });
  server.on("connection", (socket) => socket.join(room));
  server.on("room", (reply) => reply(room));
  await once(http.listen(0, "127.0.0.1"), "listening");
  const client = io(`http://127.0.0.1:${http.address().port}`);
  const received = [];
  client.on("news", (news) => received.push(news));
  await once(client, "connect");
  return { server, received };
}

run(async () => {
  const [left, right] = [await start("left"), await start("right")];
  for (const { server } of [left, right]) {
    await waitUntil("the servers know each other", async () => (await server.of("/").adapter.serverCount()) === 2);
  }
  assert.equal((await left.server.fetchSockets()).length, 2);
  assert.deepEqual(await left.server.serverSideEmitWithAck("room"), ["right"]);
  for (const number of range(50)) left.server.emit("news", number);
  left.server.to("right").emit("news", "private");
  left.server.emit("news", "end");
  await waitUntil("both clients have the last message", () => [left, right].every((one) => one.received.includes("end")));
  assert.deepEqual(left.received, [...range(50), "end"]);
  assert.deepEqual(right.received, [...range(50), "private", "end"]);
});
