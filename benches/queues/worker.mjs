// A worker of BullMQ for ../queues.py. Each job adds the next one, and writes a byte to the file JOBS_FILE.
// JOBS_KEPT limits the completed jobs.
import { appendFileSync } from "node:fs";
import { createRequire } from "node:module";

const { Queue, Worker } = createRequire(import.meta.url)("bullmq");
const { hostname: host, port } = new URL(String(process.env.REDIS_URL));
const connection = { host, port: Number(port) };
const queue = new Queue("mail", { connection });

async function job() {
  await queue.add("job", {});
  appendFileSync(String(process.env.JOBS_FILE), ".");
}

if (process.argv[2] === "put") {
  await queue.add("job", {});
  await queue.close();
} else {
  const removeOnComplete = process.env.JOBS_KEPT ? { count: Number(process.env.JOBS_KEPT) } : undefined;
  // The benchmark suspends a worker for minutes. If its locks expired, its jobs would run twice.
  const worker = new Worker("mail", job, { connection, concurrency: 8, lockDuration: 3_600_000, removeOnComplete });
  process.on("SIGTERM", () => worker.close().then(() => queue.close()));
}
