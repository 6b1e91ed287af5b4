// Tests common Redis libraries for Node.js: sessions, caches, locks, rate limiters.
// node libraries.mjs MODULES single|cluster ADDRESS prints a line for each library.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { setTimeout as pause } from "node:timers/promises";

const [, , modules, kind, address] = process.argv;
const require = createRequire(`${modules}/`);
const [host, port] = address.split(":");
const url = `redis://${host}:${port}`;
const Redis = require("ioredis");

async function ioredis() {
  const client = new Redis(Number(port), host);
  client.defineCommand("double", { numberOfKeys: 1, lua: "return redis.call('incrby', KEYS[1], redis.call('get', KEYS[1]))" });
  await client.set("io:n", 4, "EX", 100);
  assert.equal(await client.double("io:n"), 8);
  const answers = await client.multi().incr("io:n").get("io:n").ttl("io:n").exec();
  assert.deepEqual(answers.map(([error, answer]) => [error, answer]).slice(0, 2), [[null, 9], [null, "9"]]);
  const found = [];
  for await (const keys of client.scanStream({ match: "io:*" })) found.push(...keys);
  assert.deepEqual(found, ["io:n"]);
  client.disconnect();
}

async function sentinels() {
  const client = new Redis({ sentinels: [{ host, port: Number(port) }], name: "mymaster" });
  await client.set("io:s", 1);
  assert.equal(await client.get("io:s"), "1");
  client.disconnect();
}

async function nodeRedis() {
  const { createClient, WatchError } = require("redis");
  const client = await createClient({ url }).connect();
  const other = await createClient({ url }).connect();
  await client.set("nr", 1, { PX: 50_000 });
  assert.equal(await client.eval("return ARGV[1]", { arguments: ["x"] }), "x");
  await client.watch("nr");
  await other.incr("nr");
  await assert.rejects(client.multi().set("nr", 5).exec(), WatchError);
  assert.deepEqual(await client.multi().incr("nr").get("nr").exec(), [3, "3"]);
  client.destroy();
  other.destroy();
}

async function redlock() {
  const Redlock = require("redlock");
  const client = new Redis(Number(port), host);
  const locks = new Redlock([client], { retryCount: 0 });
  const lock = await locks.lock(["rl:a", "rl:b"], 5000);
  await assert.rejects(locks.lock(["rl:a"], 1000));
  const longer = await lock.extend(9000);
  await longer.unlock();
  await (await locks.lock(["rl:a"], 1000)).unlock();
  client.disconnect();
}

async function rateLimiterFlexible() {
  const { RateLimiterRedis } = require("rate-limiter-flexible");
  const storeClient = new Redis(Number(port), host, { enableOfflineQueue: true });
  const limiter = new RateLimiterRedis({ storeClient, points: 3, duration: 60, blockDuration: 60, keyPrefix: "rlf" });
  for (const left of [2, 1, 0]) assert.equal((await limiter.consume("u")).remainingPoints, left);
  await assert.rejects(limiter.consume("u"), (refused) => refused.msBeforeNext > 50_000);
  await limiter.delete("u");
  await limiter.reward("u", 1);
  storeClient.disconnect();
}

async function expressSession() {
  const { RedisStore } = require("connect-redis");
  const { createClient } = require("redis");
  const client = await createClient({ url }).connect();
  const store = new RedisStore({ client, ttl: 100 });
  const call = (name, ...args) =>
    new Promise((done, failed) => store[name](...args, (error, value) => (error ? failed(error) : done(value))));
  await call("set", "s1", { cookie: {}, user: 7 });
  assert.equal((await call("get", "s1")).user, 7);
  await call("touch", "s1", { cookie: {} });
  assert.deepEqual(await call("ids"), ["s1"]);
  assert.equal(await call("length"), 1);
  await call("destroy", "s1");
  await call("clear");
  client.destroy();
}

async function keyv() {
  const { default: Keyv } = require("keyv");
  const { default: KeyvRedis } = require("@keyv/redis");
  const cache = new Keyv({ store: new KeyvRedis(url), namespace: "kv" });
  await cache.set("a", { b: 1 }, 50_000);
  assert.deepEqual(await cache.get("a"), { b: 1 });
  await cache.set("gone", 1, 20);
  await pause(120);
  assert.equal(await cache.get("gone"), undefined);
  await cache.clear();
  assert.equal(await cache.get("a"), undefined);
  await cache.disconnect();
}

async function redisSemaphore() {
  const { Mutex } = require("redis-semaphore");
  const client = new Redis(Number(port), host);
  const mutex = new Mutex(client, "m", { lockTimeout: 2000, refreshInterval: 100 });
  await mutex.acquire();
  assert.equal(await new Mutex(client, "m", { acquireTimeout: 50 }).tryAcquire(), false);
  await pause(250);
  assert.ok(mutex.isAcquired);
  await mutex.release();
  client.disconnect();
}

async function clustersOfIoredis() {
  const { RateLimiterRedis } = require("rate-limiter-flexible");
  const client = new Redis.Cluster([{ host, port: Number(port) }]);
  client.defineCommand("both", { numberOfKeys: 2, lua: "return redis.call('mget', KEYS[1], KEYS[2])" });
  for (let i = 0; i < 30; i++) await client.set(`{io${i}}a`, i, "PX", 50_000);
  for (let i = 0; i < 30; i++) assert.deepEqual(await client.both(`{io${i}}a`, `{io${i}}b`), [`${i}`, null]);
  assert.deepEqual(await client.both("{io1}a", "{io2}a"), ["1", "2"]);
  const limiter = new RateLimiterRedis({ storeClient: client, points: 2, duration: 60 });
  for (const user of "abcdefgh") {
    await limiter.consume(user, 2);
    await assert.rejects(limiter.consume(user));
  }
  client.disconnect();
}

async function clustersOfNodeRedis() {
  const { createCluster } = require("redis");
  const client = await createCluster({ rootNodes: [{ url }] }).connect();
  for (let i = 0; i < 30; i++) {
    assert.deepEqual(await client.multi().set(`{nr${i}}`, i, { EX: 50 }).incr(`{nr${i}}`).exec(), ["OK", i + 1]);
    assert.equal(await client.eval("return redis.call('get', KEYS[1])", { keys: [`{nr${i}}`] }), `${i + 1}`);
  }
  client.destroy();
}

const libraries = {
  single: [ioredis, sentinels, nodeRedis, redlock, rateLimiterFlexible, expressSession, keyv, redisSemaphore],
  cluster: [clustersOfIoredis, clustersOfNodeRedis],
};
let failed = 0;
for (const library of libraries[kind]) {
  try {
    await library();
    console.log("ok", library.name);
  } catch (error) {
    failed += 1;
    console.log("FAILED", library.name, error);
  }
}
process.exit(failed);
