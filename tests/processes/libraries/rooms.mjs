// Runs three Socket.IO servers, each at a node of its own, and kills the last node. Prints a line for each stage.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";

const [modules, lastProcess, ...nodes] = process.argv.slice(2);
const require = createRequire(`${modules}/`);
const Redis = require("ioredis");
const { Server } = require("socket.io");
const { io: connect } = require("socket.io-client");
const { createAdapter } = require("@socket.io/redis-adapter");

/**
 * Starts a server with one user.
 * @param {string} name
 * @param {string} node
 */
async function start(name, node) {
  const [publisher, subscriber] = [0, 1].map(() => new Redis(`redis://${node}`).on("error", () => {}));
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: createAdapter(publisher, subscriber, { requestsTimeout: 20_000 }) });
  // The reply follows the confirmations of the adapter's subscriptions.
  await subscriber.ping();
  server.on("who", (/** @type {(name: string) => void} */ reply) => reply(name));
  server.on("connection", (/** @type {{ data: { name?: string } }} */ socket) => {
    socket.data.name = name;
  });
  const user = connect(`http://127.0.0.1:${server.httpServer.address().port}`, { transports: ["websocket"] });
  user.on("hello", (/** @type {(name: string) => void} */ reply) => reply(name));
  await once(user, "connect");
  return { name, server, publisher };
}

/** @param {Awaited<ReturnType<typeof start>>[]} all */
async function check(all) {
  const names = all.map((one) => one.name);
  for (const { name, server } of all) {
    /** @type {{ data: { name: string } }[]} */
    const users = await server.fetchSockets();
    assert.deepEqual(users.map((user) => user.data.name).sort(), names);
    const others = names.filter((other) => other !== name);
    assert.deepEqual((await server.serverSideEmitWithAck("who")).sort(), others);
    assert.deepEqual((await server.timeout(20_000).emitWithAck("hello")).sort(), names);
  }
  console.log(`ok ${names.join(" ")}`);
}

const servers = await Promise.all(["a", "b", "c"].map((name, at) => start(name, nodes[at])));
await check(servers);

process.kill(Number(lastProcess), "SIGKILL");
servers.pop();
const deadline = Date.now() + 10_000;
for (const { publisher } of servers) {
  // Without a majority that answers, a node cannot check its users.
  while ((await publisher.pubsub("NUMSUB", "socket.io-request#/#").catch(() => []))[1] !== 2) {
    assert.ok(Date.now() < deadline, "the dead node's subscriber still counts");
  }
}
await check(servers);

await check([...servers, await start("d", nodes[0])]);
process.exit(0);
