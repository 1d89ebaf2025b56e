// Reports and selects Jest's tests. This file is Jest's `testRunner`, which passes each file on to jest-circus.
"use strict";

const report = require("./report.cjs");

const TIMEOUT_MS_DEFAULT = 5000;
const REMOVED_OPTIONS = [
  ...["--coverage", "--collectCoverage", "--watch", "--watchAll", "--passWithNoTests"],
  ...["--bail", "-b", "--maxWorkers", "--max-workers", "-w", "--runInBand", "-i"],
];
// The selected test may belong to a later step of the command, which runs only if this one passes.
const ADDED_OPTIONS = ["--coverage=false", "--bail=0", "--runInBand", "--forceExit", "--passWithNoTests"];

function* testsOf(block, titles) {
  for (const child of block.children) {
    if (child.type === "test") {
      yield [child, [...titles, child.name]];
    } else {
      yield* testsOf(child, [...titles, child.name]);
    }
  }
}

/** Returns the name of each selected test and whether the project has shortened its timeout. Skips the other tests. */
function selectTests(state, file) {
  const uniqueName = report.uniqueNames();
  const selected = new Map();
  for (const [test, titles] of testsOf(state.rootDescribeBlock, [])) {
    const name = uniqueName(file, titles);
    if (report.isSelected(name)) {
      const limitsDuration = (test.timeout || state.testTimeout) < TIMEOUT_MS_DEFAULT;
      selected.set(test, { name, limitsDuration });
      liftTimeout(test);
    } else {
      test.mode = "skip";
    }
  }
  return selected;
}

function liftTimeout(testOrHook) {
  if (report.selectedTest) {
    testOrHook.timeout = report.TIMEOUT_MS_MAX;
  }
}

function reportEvent(event, { name, limitsDuration }) {
  const [firstError] = event.test.errors;
  if (event.name === "test_fn_start" && !firstError) {
    report.start(name, limitsDuration);
  } else if (event.name === "test_fn_success") {
    report.end(name);
  } else if (event.name === "test_skip" || event.name === "test_todo" || event.test.failing) {
    report.skip(name);
  } else if (firstError) {
    // Jest pairs an error with another that has the stack of the test's declaration.
    report.fail(name, Array.isArray(firstError) ? firstError[0] : firstError);
  }
}

function observe(environment, file) {
  let selected = new Map();
  const handleTestEvent = environment.handleTestEvent?.bind(environment);
  environment.handleTestEvent = (event, state) => {
    if (event.name === "run_start") {
      environment.global[Symbol.for("RETRY_TIMES")] = 0;
      selected = selectTests(state, file);
    } else if (event.name === "hook_start") {
      liftTimeout(event.hook);
    } else if (event.name === "hook_failure" && !event.test) {
      report.fail(report.selectedTest, event.error);
    } else if (selected.has(event.test)) {
      reportEvent(event, selected.get(event.test));
    }
    return handleTestEvent?.(event, state);
  };
}

module.exports = (globalConfig, config, environment, runtime, file, ...rest) => {
  observe(environment, file);
  const circus = require(process.env._ORRERY_EXPLORE_CIRCUS);
  const runFile = circus.default ?? circus;
  return runFile(globalConfig, config, environment, runtime, file, ...rest);
};

module.exports.adapt = (packageDir) => {
  try {
    process.env._ORRERY_EXPLORE_CIRCUS = require.resolve("jest-circus/runner", { paths: [packageDir] });
  } catch {
    return; // Jest is older than version 27, and is explored as a whole.
  }
  const options = [...ADDED_OPTIONS, `--testRunner=${__filename}`];
  if (report.selectedTest) {
    options.push(`--testSequencer=${require.resolve("./sequencer.cjs")}`);
  }
  report.replaceOptions(REMOVED_OPTIONS, options);
};
