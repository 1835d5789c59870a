// connect-redis below Express: visits with cookies, a logout, and the methods for all sessions.
const assert = require("node:assert/strict");
const { once } = require("node:events");
// The package exports only to `import`, which ignores NODE_PATH. By its path, `require` loads it too.
const { RedisStore } = require(`${process.env.NODE_PATH}/connect-redis`);
const express = require("express");
const session = require("express-session");
const { createClient } = require("redis");
const { address, range, run } = require("./workload");

run(async () => {
  const store = new RedisStore({ client: await createClient({ socket: address }).connect() });
  const app = express().use(session({ store, secret: "test", resave: false, saveUninitialized: false }));
  app.get("/visit", (request, response) => response.json((request.session.visits = (request.session.visits ?? 0) + 1)));
  app.get("/count", (request, response) => response.json(request.session.visits ?? 0));
  app.get("/logout", (request, response) => request.session.destroy((error) => response.json(!error)));
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");

  const cookies = [];
  async function get(user, path) {
    const headers = { cookie: cookies[user] ?? "" };
    const response = await fetch(`http://127.0.0.1:${server.address().port}${path}`, { headers });
    cookies[user] ??= response.headers.get("set-cookie").split(";")[0];
    return response.json();
  }

  for (const visit of [1, 2, 3]) {
    for (const user of range(10)) assert.equal(await get(user, "/visit"), visit);
  }
  assert.equal(await get(0, "/count"), 3);
  assert(await get(0, "/logout"));
  assert.equal(await get(0, "/count"), 0);
  assert.deepEqual((await store.all()).map((one) => one.visits), Array(9).fill(3));
  await store.clear();
  assert.equal(await store.length(), 0);
});
