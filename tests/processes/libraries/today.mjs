// Runs the newest node-redis with its cache, and ioredis, against a store. Prints a line for each.

import assert from "node:assert/strict";
import { createRequire } from "node:module";

const [modules, address] = process.argv.slice(2);
const require = createRequire(`${modules}/`);
const { createClient } = require("redis");
const Redis = require("ioredis");

const writer = new Redis(`redis://${address}`);
assert.equal(await writer.hsetex("js:fields", "EX", 100, "FIELDS", 1, "a", "1"), 1);
assert.deepEqual(await writer.hgetdel("js:fields", "FIELDS", 1, "a"), ["1"]);
await writer.set("js:cached", "old");
console.log("ok ioredis");

const reader = await createClient({ url: `redis://${address}`, RESP: 3, clientSideCache: {} }).connect();
const deadline = Date.now() + 20_000;
while (reader.clientSideCache.stats().hitCount === 0) {
  assert.equal(await reader.get("js:cached"), "old");
  assert.ok(Date.now() < deadline, "nothing is cached");
}
await writer.set("js:cached", "new", "IFEQ", "old");
while ((await reader.get("js:cached")) !== "new") {
  await reader.ping();
  assert.ok(Date.now() < deadline, "the cache stays stale");
}
assert.equal(await reader.mSetEx({ "js:a": "1", "js:b": "2" }, { expiration: { type: "EX", value: 100 } }), 1);
console.log("ok node-redis");
await Promise.all([reader.close(), writer.quit()]);
