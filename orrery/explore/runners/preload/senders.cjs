// Records which of the project's files cause each write to a socket. `senders.py` describes the records.
"use strict";

const { createHook, executionAsyncResource } = require("node:async_hooks");
const { Socket } = require("node:net");
const { isAbsolute } = require("node:path");
const { fileURLToPath } = require("node:url");

const FRAMES_MAX = 40;
/** The number of stacks after which all senders are unknown. Each stack slows the test down. */
const STACKS_MAX = 20_000;
/** The resources that continue the work of their creator. A socket or a timer also serves later callers. */
const CONTINUATIONS = new Set(["PROMISE", "TickObject", "Immediate"]);

const filesOfCreator = new WeakMap();
let stackCount = 0;

function captureFrames() {
  const { prepareStackTrace, stackTraceLimit } = Error;
  Error.prepareStackTrace = (error, frames) => frames;
  Error.stackTraceLimit = FRAMES_MAX;
  const frames = new Error().stack;
  Object.assign(Error, { prepareStackTrace, stackTraceLimit });
  return Array.isArray(frames) ? frames : []; // It is a string while Node formats another stack.
}

/** Returns the project's files in the stack, or else those in the stack that has started the current work. */
function findFiles() {
  stackCount += 1;
  if (stackCount > STACKS_MAX) {
    return [];
  }
  const files = new Set();
  for (const frame of captureFrames()) {
    const name = frame.getFileName() ?? "";
    const file = name.startsWith("file:///") ? fileURLToPath(name) : name;
    const isInProject = isAbsolute(file) && !file.includes("/node_modules/") && !file.startsWith(__dirname);
    // The frames of `await` omit each function that has returned a promise without awaiting it.
    if (isInProject && !frame.isAsync()) {
      files.add(file);
    }
  }
  return files.size ? [...files] : (filesOfCreator.get(executionAsyncResource()) ?? []);
}

/** Calls `listener` with the local port and the files of each later write. */
exports.observeWrites = (listener) => {
  const hook = createHook({
    init(id, type, triggerId, resource) {
      if (CONTINUATIONS.has(type)) {
        filesOfCreator.set(resource, findFiles());
      }
    },
  });
  hook.enable();
  const write = Socket.prototype.write;
  Socket.prototype.write = function (...values) {
    const files = findFiles();
    const notify = () => listener(this.localPort, files);
    if (this.connecting) {
      this.prependOnceListener("connect", notify);
    } else if (this.localPort) {
      notify();
    }
    return write.apply(this, values);
  };
};
