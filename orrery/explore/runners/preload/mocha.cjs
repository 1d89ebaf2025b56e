// Reports and selects Mocha's tests through the events of its runner, beside the project's reporter.
"use strict";

const report = require("./report.cjs");

const TIMEOUT_MS_DEFAULT = 2000;
const REMOVED_OPTIONS = ["--parallel", "-p", "--watch", "-w", "--bail", "-b"];

const realSetTimeout = setTimeout;

/** Returns the name of each test, and removes those that are not selected. Mocha skips a suite without tests. */
function selectTests(root) {
  const uniqueName = report.uniqueNames();
  const names = new Map();
  root.eachTest((test) => names.set(test, uniqueName(test.file ?? ".", test.titlePath())));
  for (const [test, name] of names) {
    if (!report.isSelected(name)) {
      test.parent.tests = test.parent.tests.filter((other) => other !== test);
    }
  }
  return names;
}

/**
 * Fails a test with an unhandled rejection, unless it ends within its own timeout after that.
 * Mocha ignores an assertion that fails in a promise's callback, so the test would seem to hang before it calls `done`.
 */
function failAfterUnhandledError(test) {
  report.onUnhandled((error) => {
    const fail = () => {
      if (!test.state) {
        test.callback(error);
      }
    };
    realSetTimeout(fail, test._timeout || TIMEOUT_MS_DEFAULT);
  });
}

function observe(runner) {
  let names = new Map();
  runner.prependListener("start", () => {
    names = selectTests(runner.suite);
  });
  const runTest = runner.runTest;
  runner.runTest = function (done) {
    const timeoutMs = this.test._timeout;
    report.start(names.get(this.test), timeoutMs > 0 && timeoutMs < TIMEOUT_MS_DEFAULT);
    if (report.selectedTest) {
      failAfterUnhandledError(this.test);
    }
    return runTest.call(this, done);
  };
  runner.prependListener("pass", (test) => report.end(names.get(test)));
  runner.prependListener("pending", (test) => report.skip(names.get(test)));
  runner.prependListener("fail", (runnable, error) => {
    const test = runnable.type === "hook" ? runnable.ctx.currentTest : runnable;
    report.fail(report.selectedTest ?? names.get(test), error);
  });
}

/** Makes an accessor such as `test.timeout()` return `value`, whatever the project sets. */
function fixSetting(prototype, name, value) {
  const accessor = prototype[name];
  prototype[name] = function (...values) {
    return values.length ? accessor.apply(this, values) : value;
  };
}

exports.adapt = (packageDir) => {
  const { Runner, Runnable } = require(packageDir);
  report.replaceOptions(REMOVED_OPTIONS, ["--no-parallel", "--no-watch", "--no-bail", "--exit"]);
  fixSetting(Runnable.prototype, "retries", 0);
  if (report.selectedTest) {
    fixSetting(Runnable.prototype, "timeout", report.TIMEOUT_MS_MAX);
  }
  const run = Runner.prototype.run;
  Runner.prototype.run = function (...values) {
    observe(this);
    return run.apply(this, values);
  };
};
