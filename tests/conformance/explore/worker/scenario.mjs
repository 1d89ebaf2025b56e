// Queues a task, and runs a worker in another process.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { close, redis } from "./redis.mjs";

const task = randomUUID();
await redis(`LPUSH queue ${task}`);
spawnSync(process.execPath, ["worker.mjs"]);
assert.equal(await redis(`HGET task:${task} status`), "DONE");
close();
