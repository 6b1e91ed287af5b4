// Tests everyday programs for Node.js that use several keys at once: job queues and chats.
// node programs.mjs MODULES all|NAME,... ADDRESS prints a line for each program. No program uses hash tags or cluster options.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { setTimeout as pause } from "node:timers/promises";

const [, , modules, names, address] = process.argv;
const require = createRequire(`${modules}/`);
const [host, port] = [address.split(":")[0], Number(address.split(":")[1])];
const Redis = require("ioredis");
// Milliseconds for one expected event. A whole program gets twice as long.
const PATIENCE = 30_000;
const NUMBERS = [...Array(10).keys()];
const SQUARES = NUMBERS.map((number) => number * number);

async function waitUntil(what, isDone) {
  const deadline = performance.now() + PATIENCE;
  while (!(await isDone())) {
    assert.ok(performance.now() < deadline, `not within ${PATIENCE} ms: ${what}`);
    await pause(20);
  }
}

async function bullmq() {
  const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
  const connection = { host, port };
  const [queue, events] = [new Queue("mail", { connection }), new QueueEvents("mail", { connection, lastEventId: "0" })];
  const flows = new FlowProducer({ connection });
  const work = async (job) => {
    if (job.name === "flaky" && job.attemptsMade === 0) throw new Error("the first attempt fails");
    if (job.name === "sum") return Object.values(await job.getChildrenValues()).reduce((sum, value) => sum + value);
    return job.data.number ** 2;
  };
  const workers = ["mail", "parts"].map((name) => new Worker(name, work, { connection, concurrency: 3 }));
  const jobs = await queue.addBulk(NUMBERS.map((number) => ({ name: "square", data: { number } })));
  jobs.push(await queue.add("square", { number: 11 }, { delay: 200 }));
  jobs.push(await queue.add("flaky", { number: 12 }, { attempts: 2, backoff: 50 }));
  const children = [1, 2, 3].map((number) => ({ name: "square", queueName: "parts", data: { number } }));
  jobs.push((await flows.add({ name: "sum", queueName: "mail", children })).job);
  const results = [];
  for (const job of jobs) results.push(await job.waitUntilFinished(events, PATIENCE));
  assert.deepEqual(results, [...SQUARES, 121, 144, 14]);
  const counts = await queue.getJobCounts("completed", "failed", "active", "delayed");
  assert.deepEqual(counts, { completed: 13, failed: 0, active: 0, delayed: 0 });
  await Promise.all([...workers, events, flows].map((part) => part.close()));
  await queue.obliterate();
  assert.equal(await queue.getCompletedCount(), 0);
  await queue.close();
}

async function bull() {
  const Queue = require("bull");
  const queue = new Queue("video", { redis: { host, port } });
  queue.process(3, async (job) => {
    if (job.opts.attempts > 1 && job.attemptsMade === 0) throw new Error("the first attempt fails");
    return job.data.number ** 2;
  });
  const jobs = await Promise.all(NUMBERS.map((number) => queue.add({ number })));
  jobs.push(await queue.add({ number: 11 }, { delay: 200 }), await queue.add({ number: 12 }, { attempts: 2 }));
  await waitUntil("every job is done", async () => (await queue.getCompletedCount()) === jobs.length);
  assert.deepEqual(await Promise.all(jobs.map((job) => job.finished())), [...SQUARES, 121, 144]);
  assert.deepEqual([await queue.count(), await queue.getFailedCount()], [0, 0]);
  await queue.close();
}

async function beeQueue() {
  const Queue = require("bee-queue");
  const queue = new Queue("sms", { redis: { host, port } });
  const results = [];
  let hasFailed = false;
  queue.on("succeeded", (job, result) => results.push(result));
  queue.process(3, async (job) => {
    if (job.data.number === 5 && !hasFailed) {
      hasFailed = true;
      throw new Error("the first attempt fails");
    }
    return job.data.number ** 2;
  });
  await Promise.all(NUMBERS.map((number) => queue.createJob({ number }).retries(1).save()));
  await waitUntil("every job is done", () => results.length >= NUMBERS.length);
  assert.deepEqual(results.sort((one, other) => one - other), SQUARES);
  const { waiting, active, succeeded, failed } = await queue.checkHealth();
  assert.deepEqual({ waiting, active, succeeded, failed }, { waiting: 0, active: 0, succeeded: 10, failed: 0 });
  await queue.close();
}

// A client of one server gets the messages of another server.
async function socketIo() {
  const { Server } = require("socket.io");
  const { createAdapter } = require("@socket.io/redis-streams-adapter");
  const stores = [new Redis(port, host), new Redis(port, host)];
  const servers = stores.map((store) => new Server(createServer(), { adapter: createAdapter(store) }));
  const [near, far] = servers;
  await Promise.all(servers.map((server) => once(server.httpServer.listen(0, "127.0.0.1"), "listening")));
  const client = require("socket.io-client").io(`http://127.0.0.1:${near.httpServer.address().port}`);
  const received = [];
  let isLinked = false;
  client.on("hello", () => (isLinked = true)).on("number", (number) => received.push(number));
  // The adapter reads only the entries that follow its first read.
  await waitUntil("the servers are linked", () => far.emit("hello") && isLinked);
  for (const number of NUMBERS) far.emit("number", number);
  await waitUntil("every message arrives", () => received.length >= NUMBERS.length);
  assert.deepEqual(received, NUMBERS);
  client.close();
  await Promise.all(servers.map((server) => server.close()));
}

// Workers move each job to a list of their own until it is done, as the documentation of BLMOVE describes.
async function reliableQueue() {
  const client = new Redis(port, host);
  const lists = ["taken:a", "taken:b", "taken:c"];
  const work = async (list) => {
    const own = new Redis(port, host);
    for (;;) {
      const job = await own.blmove("jobs", list, "LEFT", "RIGHT", 0);
      const replies = await own.multi().lrem(list, 1, job).rpush("done", job).exec();
      assert.deepEqual(replies.map(([error]) => error), [null, null]);
      if (job === "stop") return own.disconnect();
    }
  };
  const jobs = [...NUMBERS.map(String), ...lists.map(() => "stop")];
  const put = async () => {
    for (const job of jobs) await client.rpush("jobs", job);
  };
  await Promise.all([...lists.map(work), put()]);
  assert.deepEqual((await client.lrange("done", 0, -1)).sort(), jobs);
  assert.equal(await client.exists("jobs", ...lists), 0);
  client.disconnect();
}

const programs = [bullmq, bull, beeQueue, socketIo, reliableQueue];
let failed = 0;
for (const program of programs.filter(({ name }) => names === "all" || names.split(",").includes(name))) {
  const timeout = pause(2 * PATIENCE).then(() => assert.fail(`not done within ${2 * PATIENCE} ms`));
  try {
    await Promise.race([program(), timeout]);
    console.log("ok", program.name);
  } catch (error) {
    failed += 1;
    console.log("FAILED", program.name, error);
  }
}
process.exit(failed);
