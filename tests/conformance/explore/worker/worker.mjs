// Runs the queued task. Without FIXED, a crash after the claim loses it.
import { randomBytes } from "node:crypto";
import { close, redis } from "./redis.mjs";

async function runAtMostOnce() {
  const task = await redis("RPOP queue");
  if (task) await run(task);
}

async function runAtLeastOnce() {
  const task = await redis("LINDEX queue -1");
  if (task && (await redis(`SET lock:${task} held NX EX 600`))) {
    await run(task);
    await redis(`LREM queue 0 ${task}`);
  }
}

async function run(task) {
  await redis(`HSET task:${task} status RUNNING worker ${randomBytes(6).toString("base64url")}`);
  await redis(`HSET task:${task} status DONE finished ${Math.floor(Date.now() / 1000)}`);
}

await (process.env.FIXED ? runAtLeastOnce() : runAtMostOnce());
close();
