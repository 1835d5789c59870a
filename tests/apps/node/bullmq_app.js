// BullMQ with two workers: jobs, priorities, events, a flow over two queues, and the removal of a queue.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { existsSync } = require("node:fs");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
const { PATIENCE_MS, address, range, run, sleep, waitUntil } = require("./workload");

const DELAY_MS = 2000;
const FIRST_JOB = Number(process.env.APP_FIRST_JOB ?? 0);
const WORKERS = process.env.APP_NO_WORKERS ? 0 : 2;
const options = { connection: address };
const isDelayed = (number) => number % 10 === 1;
const failsOnce = (number) => number % 10 === 2;
const queue = new Queue("squares", options);

async function square(job) {
  const { number } = job.data;
  if (failsOnce(number) && job.attemptsMade === 0) throw new Error("the first attempt fails");
  console.log(`done ${number}`);
  return { square: number * number, attempt: job.attemptsMade + 1, time: Date.now() };
}

function enqueue(number) {
  const delay = isDelayed(number) ? DELAY_MS : 0;
  return queue.add("square", { number }, { delay, attempts: 2, backoff: 500, priority: number % 3 });
}

async function stream(stopFile, workers) {
  for (let number = FIRST_JOB; !existsSync(stopFile); number++) {
    await enqueue(number).then(
      () => console.log(`acknowledged ${number}`),
      (error) => console.log(`job ${number} has no acknowledgement: ${error}`),
    );
    await sleep(20);
  }
  console.log(`stopped ${FIRST_JOB}`);
  await once(process.stdin.resume(), "end");
  await Promise.all(workers.map((worker) => worker.close()));
}

async function checkJobs() {
  const events = new QueueEvents("squares", { ...options, lastEventId: "0" });
  const completed = new Map();
  events.on("completed", ({ jobId, returnvalue }) => completed.set(jobId, returnvalue));
  const jobs = [];
  for (const number of range(50)) jobs.push(await enqueue(number));
  await waitUntil("each job has its event", () => completed.size === jobs.length);
  for (const [number, job] of jobs.entries()) {
    const result = (await queue.getJob(job.id)).returnvalue;
    assert.deepEqual(completed.get(job.id), result);
    assert.deepEqual([result.square, result.attempt], [number * number, failsOnce(number) ? 2 : 1]);
    assert(result.time >= job.timestamp + (isDelayed(number) ? DELAY_MS : 0), `job ${number} ran early`);
  }
  const counts = await queue.getJobCounts("completed", "failed", "active", "delayed");
  assert.deepEqual(counts, { completed: 50, failed: 0, active: 0, delayed: 0 });
  await events.close();
}

async function checkFlow() {
  const add = async (job) => Object.values(await job.getChildrenValues()).reduce((sum, one) => sum + one.square, 0);
  const worker = new Worker("sums", add, options);
  const children = [3, 4, 5].map((number) => ({ name: "square", queueName: "squares", data: { number } }));
  const { job } = await new FlowProducer(options).add({ name: "sum", queueName: "sums", children });
  assert.equal(await job.waitUntilFinished(new QueueEvents("sums", { ...options, lastEventId: "0" }), PATIENCE_MS), 50);
  await worker.close();
}

run(async () => {
  const workers = range(WORKERS).map(() => new Worker("squares", square, { ...options, concurrency: 2 }));
  const errors = [];
  for (const source of [queue, ...workers]) {
    source.on("error", (error) => {
      console.error(error);
      errors.push(error);
    });
  }
  if (process.env.APP_STOP_FILE) return stream(process.env.APP_STOP_FILE, workers);
  await checkJobs();
  await checkFlow();
  await Promise.all(workers.map((worker) => worker.close()));
  await queue.obliterate();
  assert.equal(await queue.getCompletedCount(), 0);
  assert.deepEqual(errors, []);
});
