// Clients that contend for one lock, using the library redlock.
// node locks.mjs MODULES CLIENTS SECONDS ADDRESS... prints the same as locks.py.
import { createRequire } from "node:module";
import { setTimeout as pause } from "node:timers/promises";

const [, , modules, clients, seconds, ...nodes] = process.argv;
const require = createRequire(`${modules}/`);
const Redis = require("ioredis");
const Redlock = require("redlock");
const LEASE = 700;
const now = () => Number(process.hrtime.bigint() / 1000n);
const begun = now();
const leases = [];

function isOver() {
  const elapsed = (now() - begun) / 1e6;
  return elapsed > seconds && (leases.length > seconds || elapsed > 10 * seconds);
}

async function client() {
  while (!isOver()) {
    const [host, port] = nodes[Math.floor(Math.random() * nodes.length)].split(":");
    const connection = new Redis(Number(port), host, { maxRetriesPerRequest: 0, commandTimeout: 3000, retryStrategy: null });
    connection.on("error", () => {});
    const locks = new Redlock([connection], { retryCount: 0, driftFactor: 0 });
    locks.on("clientError", () => {});
    for (let tries = 0; !isOver() && tries < 40; tries++) {
      const sent = now();
      let lock;
      try {
        lock = await locks.lock(["lock"], LEASE);
      } catch {
        await pause(30 + Math.random() * 40);
        continue;
      }
      const [known, until] = [now(), sent + LEASE * 1000];
      if (known >= until) continue;
      await pause(Math.random() * 50);
      leases.push([known, Math.min(until, now())]);
      await lock.unlock().catch(() => {});
    }
    connection.disconnect();
  }
}

await Promise.all(Array.from({ length: Number(clients) }, client));
for (const [known, until] of leases) console.log(known, until);
