// rate-limiter-flexible: concurrent requests, rewards, blocks and expiry.
const assert = require("node:assert/strict");
const Redis = require("ioredis");
const { RateLimiterRedis, RateLimiterRes } = require("rate-limiter-flexible");
const { address, range, run, waitUntil } = require("./workload");

const create = () => new RateLimiterRedis({ storeClient: new Redis(address), points: 10, duration: 600 });

async function isAllowed(limiter, key) {
  try {
    await limiter.consume(key);
    return true;
  } catch (refusal) {
    if (refusal instanceof RateLimiterRes) return false;
    throw refusal;
  }
}

run(async () => {
  const limiters = [create(), create()];
  const [limiter] = limiters;
  const allowed = await Promise.all(range(30).map((turn) => isAllowed(limiters[turn % 2], "ada")));
  assert.equal(allowed.filter(Boolean).length, 10);
  const state = await limiter.get("ada");
  assert.equal(state.consumedPoints, 30);
  assert(state.msBeforeNext > 0 && state.msBeforeNext <= 600_000);
  assert.equal((await limiter.reward("ada", 25)).remainingPoints, 5);
  assert(await limiter.delete("ada"));
  assert.equal(await limiter.get("ada"), null);
  await limiter.block("bob", 3);
  assert(!(await isAllowed(limiter, "bob")));
  await waitUntil("the block ends", () => isAllowed(limiter, "bob"));
});
