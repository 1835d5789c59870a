// The parts that all programs in JavaScript share. `tests/e2e/applications.py` describes their variables.
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");

const PATIENCE_MS = 90_000;
const port = Number(process.env.APP_PORT);
const sentinels = process.env.APP_SENTINELS?.split(" ").map((host) => ({ host, port }));
const address = sentinels ? { name: "mymaster", sentinels } : { host: "127.0.0.1", port };

async function waitUntil(condition, isSo) {
  const deadline = Date.now() + PATIENCE_MS;
  while (!(await isSo())) {
    assert(Date.now() < deadline, `waited in vain until ${condition}`);
    await sleep(50);
  }
}

// Ends the process with the outcome of `main`, even if connections are open.
function run(main) {
  main().then(
    () => process.exit(0),
    (error) => {
      console.error(error);
      process.exit(1);
    },
  );
}

const range = (length) => Array.from({ length }, (_, index) => index);

module.exports = { PATIENCE_MS, address, range, run, sleep, waitUntil };
