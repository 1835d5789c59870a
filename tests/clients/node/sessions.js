// Sessions of a web server in connect-redis. Prints the pages that a browser sees, and the number of sessions after each part.
"use strict";

const http = require("node:http");
const { RedisStore } = require(`${process.env.NODE_PATH}/connect-redis`);
const session = require("express-session");
const { createClient } = require("redis");

const [address] = process.argv.slice(2);

/** Serves a page that counts its visits, and `/out`, which ends the session. */
function serve(store) {
  const sessions = session({ store, secret: "secret", resave: false, saveUninitialized: false });
  return http.createServer((request, response) => {
    sessions(request, response, () => {
      if (request.url === "/out") return request.session.destroy(() => response.end("out"));
      request.session.visits = (request.session.visits ?? 0) + 1;
      response.end(String(request.session.visits));
    });
  });
}

async function main() {
  const client = await createClient({ url: `redis://${address}` }).connect();
  const store = new RedisStore({ client, prefix: "express:", ttl: 100 });
  const server = serve(store);
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  let cookie;
  const visit = async (path) => {
    const page = await fetch(`http://127.0.0.1:${server.address().port}${path}`, { headers: cookie ? { cookie } : {} });
    cookie = page.headers.get("set-cookie")?.split(";")[0] ?? cookie;
    return page.text();
  };
  const count = () => new Promise((resolve, reject) => store.length((error, found) => (error ? reject(error) : resolve(found))));
  const pages = [await visit("/"), await visit("/"), await count(), await visit("/out"), await count(), await visit("/")];
  console.log(JSON.stringify(pages));
  process.exit(0);
}

main();
