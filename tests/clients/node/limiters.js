// Rate limiters that use scripts: `limiters.js LIBRARY HOST:PORT …`.
"use strict";
const assert = require("node:assert/strict");
const { once } = require("node:events");
const net = require("node:net");
const { setTimeout: pause } = require("node:timers/promises");
const { Redis } = require("ioredis");

const LIMIT = 600;
const WORKERS = 6;
const WINDOW_SECONDS = 3600;

const nodes = process.argv.slice(3).map((node) => {
  const [host, port] = node.split(":");
  return { host, port: Number(port) };
});

function connect(first) {
  const client = new Redis({
    ...nodes[first],
    retryStrategy(attempt) {
      Object.assign(client.options, nodes[(first + attempt) % nodes.length]);
      return 50;
    },
  });
  client.on("error", () => {}); // Reported by the commands.
  return client;
}

function isAllowedBy(status) {
  if (status !== 200 && status !== 429) throw new Error(`status ${status}`);
  return status === 200;
}

// Each makes the function that asks for one request.
const libraries = {
  async "rate-limiter-flexible"(client) {
    const { RateLimiterRedis, RateLimiterRes } = require("rate-limiter-flexible");
    const limiter = new RateLimiterRedis({ storeClient: client, points: LIMIT, duration: WINDOW_SECONDS });
    return () =>
      limiter.consume("user").then(
        () => true,
        (refusal) => (refusal instanceof RateLimiterRes ? false : Promise.reject(refusal)),
      );
  },
  async "express-rate-limit"(client) {
    const { rateLimit } = require("express-rate-limit");
    const { RedisStore } = require("rate-limit-redis");
    const store = new RedisStore({ sendCommand: (...words) => client.call(...words) });
    const app = require("express")();
    app.use(rateLimit({ windowMs: WINDOW_SECONDS * 1000, limit: LIMIT, store }));
    app.get("/", (_, response) => response.end());
    const server = app.listen(0, "127.0.0.1");
    await once(server, "listening");
    const url = `http://127.0.0.1:${server.address().port}/`;
    return async () => isAllowedBy((await fetch(url, { method: "HEAD" })).status);
  },
  async "@fastify/rate-limit"(client) {
    const app = require("fastify")();
    await app.register(require("@fastify/rate-limit"), { max: LIMIT, timeWindow: WINDOW_SECONDS * 1000, redis: client });
    app.get("/", async () => "");
    return async () => isAllowedBy((await app.inject("/")).statusCode);
  },
};

async function isLeaderUp() {
  const probe = net.connect(nodes[0]);
  const isUp = await once(probe, "connect").then(() => true, () => false);
  probe.destroy();
  return isUp;
}

async function main() {
  const checks = await Promise.all(nodes.map((_, first) => libraries[process.argv[2]](connect(first))));
  let [passed, failed] = [0, 0];
  async function work(isAllowed) {
    for (let refusals = 0; refusals < 5; await pause(10)) {
      try {
        if (await isAllowed()) passed += 1;
        else refusals += 1;
      } catch (error) {
        console.log("retry after", error.message);
        failed += 1;
        await pause(50);
      }
    }
  }
  const workers = Array.from({ length: WORKERS }, (_, at) => work(checks[at % checks.length]));
  while (passed < LIMIT / 10) await pause(1);
  console.log("kill");
  while (await isLeaderUp()) await pause(1);
  const before = passed;
  await Promise.all(workers);
  assert.ok(before < LIMIT, "the leader was killed too late");
  // A request without a reply may have counted, also one that ioredis has repeated by itself.
  assert.ok(LIMIT - failed - WORKERS <= passed && passed <= LIMIT, `${passed} passed, ${failed} failed`);
  console.log(`${passed} passed a limit of ${LIMIT}, ${before} of them before the kill`);
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
