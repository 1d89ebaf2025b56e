// Names and selects tests, and appends their events to the report. `node.py` describes the variables and the events.
"use strict";

// Tests replace clocks and files with fakes, so the real functions are bound before any test loads.
const { appendFileSync } = require("node:fs");
const { relative, resolve } = require("node:path");
const { performance } = require("node:perf_hooks");
const { inspect, stripVTControlCharacters } = require("node:util");
const { observeWrites } = require("./senders.cjs");

const ERRORS_MAX = 10;
const TEXT_CHARACTERS_MAX = 8000;
const TIMEOUT_MS_MAX = 2 ** 31 - 2;
const EVERY_TEST = "*";
const STACK_FRAME = /^ +at (?:async )?(?:[^(\n]*\()?(?:file:\/\/)?([^:\n]+):(\d+):\d+\)?$/gm;

const elapsedMs = performance.now.bind(performance);
const reportPath = process.env._ORRERY_EXPLORE_REPORT;
const sendersPath = process.env._ORRERY_EXPLORE_SENDERS;
const rootDir = process.env._ORRERY_EXPLORE_ROOT;
const selection = process.env._ORRERY_EXPLORE_TEST;
/** The name of the only test to run, or undefined. */
const selectedTest = selection === EVERY_TEST ? undefined : selection;

const unhandledListeners = [];
let observesWrites = false;

function append(path, fields) {
  if (!path) {
    return;
  }
  const time = (performance.timeOrigin + elapsedMs()) / 1000;
  try {
    appendFileSync(path, `${JSON.stringify({ time, ...fields })}\n`);
  } catch {
    // The process runs as another user, or has outlived its cluster.
  }
}

function write(event, fields) {
  append(reportPath, { event, ...fields });
}

function start(test, limitsDuration) {
  if (sendersPath && !observesWrites) {
    observesWrites = true;
    observeWrites((port, files) => append(sendersPath, { port, files }));
  }
  write("start", { test, limits_duration: limitsDuration });
}

/** Returns text without colors and unpaired surrogates. */
function plainText(text) {
  const start = stripVTControlCharacters(String(text)).slice(0, TEXT_CHARACTERS_MAX);
  return Buffer.from(start).toString();
}

/** Returns the name of a test or suite, such as `test/cart.js::Cart > adds an item`. */
function nameOf(file, titles) {
  const name = `${relative(rootDir, file)}::${titles.join(" > ")}`;
  return plainText(name).replace(/\p{Cc}/gu, " ");
}

/** Returns a function like `nameOf` that numbers equal names. It must get the tests in the order of declaration. */
function uniqueNames() {
  const counts = new Map();
  return (file, titles) => {
    const name = nameOf(file, titles);
    const count = (counts.get(name) ?? 0) + 1;
    counts.set(name, count);
    return count === 1 ? name : `${name} #${count}`;
  };
}

function typesOf(error) {
  const types = new Set([error.name]);
  for (let prototype = Object.getPrototypeOf(error); prototype; prototype = Object.getPrototypeOf(prototype)) {
    types.add(prototype.constructor?.name);
  }
  if (error.matcherResult || error.code === "ERR_ASSERTION") {
    types.add("AssertionError");
  }
  types.add("Error"); // Vitest's copy of a thrown plain object has no name and no prototype.
  return [...types].filter((type) => typeof type === "string");
}

function describeError(error) {
  if (typeof error?.message !== "string") {
    return { types: ["Error"], message: plainText(typeof error === "string" ? error : inspect(error)) };
  }
  const hasCode = typeof error.code === "string" && error.code !== "ERR_ASSERTION";
  const message = hasCode ? `${error.message} (${error.code})` : error.message;
  return { types: typesOf(error), message: plainText(message) };
}

/** Returns an error, followed by those that it wraps. */
function withCauses(error) {
  const errors = new Set([error]);
  for (const outer of errors) {
    const grouped = Array.isArray(outer?.errors) ? outer.errors : [];
    for (const inner of [outer?.cause, outer?.actual, ...grouped]) {
      if (inner?.stack && errors.size < ERRORS_MAX) {
        errors.add(inner);
      }
    }
  }
  return [...errors];
}

/** Returns `FILE:LINE` of the innermost frame in the project, or an empty string. */
function locationOf(stack) {
  for (const [, file, line] of stack.matchAll(STACK_FRAME)) {
    const path = relative(rootDir, file);
    if (!path.startsWith("../") && !path.includes("node_modules/") && !resolve(file).startsWith(__dirname)) {
      return `${path}:${line}`;
    }
  }
  return "";
}

function describeFailure(error) {
  const stack = plainText(error?.stack ?? "");
  return { errors: withCauses(error).map(describeError), location: locationOf(stack), stack };
}

function unhandled(error) {
  write("unhandled", describeFailure(error));
  for (const listener of unhandledListeners) {
    listener(error);
  }
}

/** Removes the named options of the runner with their numeric or Boolean values, and adds others. */
function replaceOptions(names, additions) {
  const kept = [];
  let followsRemoved = false;
  for (const argument of process.argv.splice(2)) {
    const isValue = followsRemoved && /^(\d+%?|true|false)$/.test(argument);
    followsRemoved = names.includes(argument.split("=")[0]);
    if (!followsRemoved && !isValue) {
      kept.push(argument);
    }
  }
  const end = kept.includes("--") ? kept.indexOf("--") : kept.length;
  kept.splice(end, 0, ...additions);
  process.argv.push(...kept);
}

module.exports = {
  TIMEOUT_MS_MAX,
  isPerTest: Boolean(selection),
  selectedTest,
  nameOf,
  uniqueNames,
  replaceOptions,
  isSelected: (test) => !selectedTest || test === selectedTest,
  isFileSelected: (file) => !selectedTest || selectedTest.startsWith(nameOf(file, [])),
  start,
  end: (test) => write("end", { test }),
  skip: (test) => write("skip", { test }),
  fail: (test, error) => write("failure", { test, ...describeFailure(error) }),
  timeOut: (test, error) => write("timeout", { test, ...describeFailure(error) }),
  unhandled,
  onUnhandled: (listener) => unhandledListeners.push(listener),
};
