// The load of `cargo xtask bench bullmq`: adds and processes jobs, and prints their number and the seconds.
// The arguments are the port and the seconds during which jobs are added.
const { Queue, Worker } = require("bullmq");
const { address, range, run, sleep, waitUntil } = require("./workload");

const CONCURRENCY = 50;
// The most jobs that wait. Without a limit, adding would take the time of the worker.
const BACKLOG = 1000;
const [port, seconds] = process.argv.slice(2).map(Number);
const connection = { ...address, port };

function fail(error) {
  console.error(error);
  process.exit(1);
}

run(async () => {
  const queue = new Queue("bench", { connection }).on("error", fail);
  const worker = new Worker("bench", async () => {}, { connection, concurrency: CONCURRENCY }).on("error", fail);
  let [added, completed, ended] = [0, 0, 0];
  worker.on("completed", () => {
    completed++;
    ended = performance.now();
  });
  await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);
  const began = performance.now();
  async function add() {
    while (performance.now() - began < seconds * 1000) {
      if (added - completed >= BACKLOG) await sleep(10);
      else await queue.add("job", { number: added++ }, { removeOnComplete: true });
    }
  }
  await Promise.all(range(CONCURRENCY).map(add));
  await waitUntil("all jobs are complete", () => completed >= added);
  console.log(`${completed} ${(ended - began) / 1000}`);
});
