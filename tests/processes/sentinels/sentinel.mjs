// Clients for Node.js that know sentinels: node sentinel.mjs MODULES ioredis|node-redis NAME ADDRESS...
//
// Prints the port of the master, waits for a line, and prints ok when it has written to another one.

import assert from "node:assert";
import { createRequire } from "node:module";
import path from "node:path";
import readline from "node:readline";

const [modules, kind, name, ...addresses] = process.argv.slice(2);
const require = createRequire(path.join(modules, "/"));
const nodes = addresses.map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});

async function connected() {
  if (kind === "ioredis") {
    const { Redis } = require("ioredis");
    return new Redis({ sentinels: nodes, name, failoverDetector: true, maxRetriesPerRequest: null });
  }
  const { createSentinel } = require("redis");
  const client = createSentinel({ name, sentinelRootNodes: nodes });
  await client.connect();
  return client;
}

async function master() {
  const { Redis } = require("ioredis");
  for (const node of nodes) {
    const sentinel = new Redis({ ...node, retryStrategy: null });
    sentinel.on("error", () => {});
    try {
      const [, port] = await sentinel.sentinel("get-master-addr-by-name", name);
      return port;
    } catch {
      // This one is gone.
    } finally {
      sentinel.disconnect();
    }
  }
  throw new Error("no node answers");
}

setTimeout(() => assert.fail("it has not gone on in time"), 60_000).unref();
const client = await connected();
// The client reports a lost connection and reconnects.
client.on("error", () => {});
await client.set("key", "before");
const former = await master();
console.log(former);
await readline.createInterface({ input: process.stdin })[Symbol.asyncIterator]().next();
for (;;) {
  try {
    await client.set("key", "after");
    break;
  } catch {
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
}
assert.equal(await client.get("key"), "after");
assert.notEqual(await master(), former);
console.log("ok");
process.exit(0);
