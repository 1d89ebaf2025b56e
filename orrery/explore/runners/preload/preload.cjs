// Loaded into each Node process of an explored command through NODE_OPTIONS.
"use strict";

const { ChildProcess } = require("node:child_process");
const { realpathSync } = require("node:fs");
const { isMainThread } = require("node:worker_threads");
const report = require("./report.cjs");

const RUNNERS = [
  { script: /^(.*\/node_modules\/mocha)\/(bin|lib\/cli)\//, adapter: "./mocha.cjs" },
  { script: /^(.*\/node_modules\/jest(-cli)?)\/bin\//, adapter: "./jest.cjs" },
  { script: /^(.*\/node_modules\/vitest)\/vitest\.mjs$/, adapter: "./vitest.cjs" },
];
const PACKAGE_MANAGER = /\/(npm-cli|yarn|pnpm)(\.c?js)?$/;

/** Reports errors that nothing handles. A listener would keep them from ending the process. */
function reportUnhandledErrors() {
  const emit = process.emit;
  process.emit = function (event, error, ...rest) {
    if (event === "unhandledRejection" || event === "uncaughtExceptionMonitor") {
      report.unhandled(error);
    }
    return emit.call(this, event, error, ...rest);
  };
}

/** Makes a script such as `NODE_OPTIONS=--experimental-vm-modules jest` extend the variable, which has the preloads. */
function keepPreloadInScripts() {
  const spawn = ChildProcess.prototype.spawn;
  ChildProcess.prototype.spawn = function (options) {
    if (options.args[1] === "-c") {
      options.args[2] = options.args[2].replace(/(?<=^|\s)NODE_OPTIONS=/g, '$&"$$NODE_OPTIONS "');
    }
    return spawn.call(this, options);
  };
}

function findScript() {
  try {
    return realpathSync(process.argv[1]);
  } catch {
    return ""; // Node evaluates an argument or its standard input.
  }
}

function adaptRunner(script) {
  if (process.env.NODE_TEST_CONTEXT) {
    require("./node_test.cjs").adapt(script);
    return;
  }
  for (const runner of RUNNERS) {
    const match = runner.script.exec(script);
    if (match) {
      require(runner.adapter).adapt(match[1]);
    }
  }
}

reportUnhandledErrors();
if (isMainThread) {
  const script = findScript();
  if (PACKAGE_MANAGER.test(script)) {
    keepPreloadInScripts();
  } else if (report.isPerTest) {
    adaptRunner(script);
  }
}
