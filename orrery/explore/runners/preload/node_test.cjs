// Reports and selects the tests of `node --test`, in the process of one test file.
//
// Node's reporters do not see when a test's body starts, and a name pattern cannot select one of two equal names.
// The tests are therefore observed as asynchronous resources. If Node changes them, no test is reported.
"use strict";

const { createHook } = require("node:async_hooks");
const report = require("./report.cjs");

const EXIT_AFTER_MS = 3000;

const realSetTimeout = setTimeout;
const uniqueName = report.uniqueNames();
/** The name of each selected test. Its subtests have the same name, because they cannot run without it. */
const names = new WeakMap();

function titlesOf(test) {
  return test.parent ? [...titlesOf(test.parent), test.name] : [];
}

function callBefore(test, method, listener) {
  const original = test[method];
  test[method] = function (...values) {
    listener(...values);
    return original.apply(this, values);
  };
}

function reportFailure(name, error) {
  if (error.failureType === "testTimeoutFailure") {
    report.timeOut(name, error);
  } else {
    report.fail(name, error.code === "ERR_TEST_FAILURE" ? error.cause : error);
  }
}

/** Leaves time for the `after` hooks. A connection that a failed test has left open would keep the process alive. */
function exitSoon(test) {
  realSetTimeout(() => process.exit(test.passed ? 0 : 1), EXIT_AFTER_MS).unref();
}

function observeTest(test, name) {
  const limitsDuration = Number.isFinite(test.timeout);
  const finish = (reportResult) => {
    if (test.skipped || test.isTodo) {
      report.skip(name);
    } else {
      reportResult();
    }
    if (report.selectedTest) {
      exitSoon(test);
    }
  };
  callBefore(test, "runInAsyncScope", () => report.start(name, limitsDuration));
  callBefore(test, "pass", () => finish(() => report.end(name)));
  callBefore(test, "fail", (error) => finish(() => reportFailure(name, error)));
}

function observeSubtest(subtest, name) {
  callBefore(subtest, "fail", (error) => {
    if (!subtest.isTodo) {
      reportFailure(name, error);
    }
  });
}

function prepareSuite(suite, file) {
  const name = report.nameOf(file, titlesOf(suite));
  if (report.selectedTest && !report.selectedTest.startsWith(`${name} > `)) {
    suite.hooks.before = [];
    suite.hooks.after = [];
    return;
  }
  callBefore(suite, "fail", (error) => {
    if (error.failureType !== "subtestsFailed") {
      reportFailure(report.selectedTest ?? name, error);
    }
  });
}

function prepare(test, file) {
  if (names.has(test.parent)) {
    names.set(test, names.get(test.parent));
    observeSubtest(test, names.get(test));
  } else if (test.reportedType === "suite") {
    prepareSuite(test, file);
  } else {
    const name = uniqueName(file, titlesOf(test));
    if (report.isSelected(name)) {
      names.set(test, name);
      observeTest(test, name);
    } else {
      test.skipped = true;
      test.fn = () => {};
    }
  }
  if (report.selectedTest) {
    test.timeout = null;
  }
}

exports.adapt = (file) => {
  delete process.env._ORRERY_EXPLORE_TEST; // The processes that a test starts inherit NODE_TEST_CONTEXT.
  if (!report.isFileSelected(file)) {
    process.exit(0);
  }
  const hook = createHook({
    init(id, type, triggerId, root) {
      if (type !== "Test") {
        return;
      }
      hook.disable();
      const prototype = Object.getPrototypeOf(root);
      const start = prototype.start;
      prototype.start = function (...values) {
        prepare(this, file);
        return start.apply(this, values);
      };
    },
  });
  hook.enable();
};
