// Reports and selects Vitest's tests. Each of its workers loads this file as the `runner`.
import { createRequire } from "node:module";
import * as vitest from "vitest";

const TIMEOUT_MS_DEFAULT = 5000;
const TIMEOUT_MESSAGE = /^(Test|Hook) timed out in \d+ms/;

const report = createRequire(import.meta.url)("./report.cjs");
// Vitest 4.1 has moved these exports. Vite would reject a literal name of a module that no longer exists.
const importOlder = (name) => import(/* @vite-ignore */ `vitest/${name}`.toString());
const TestRunner = vitest.TestRunner ?? (await importOlder("runners")).VitestTestRunner;
const getTestFn = TestRunner.getTestFn ?? (await importOlder("suite")).getFn;

/** The name of each selected test. */
const names = new Map();

/** Skips the tests that are not selected, and the suites that have no other. Returns whether `task` is selected. */
function select(task, titles, uniqueName) {
  let isSelected = false;
  if (task.type === "suite") {
    const selected = task.tasks.filter((child) => select(child, [...titles, child.name], uniqueName));
    isSelected = selected.length > 0;
  } else {
    const name = uniqueName(task.file.filepath, titles);
    isSelected = report.isSelected(name);
    if (isSelected) {
      names.set(task, name);
    }
  }
  if (!isSelected) {
    task.mode = "skip";
  }
  return isSelected;
}

function reportFailure(name, error) {
  if (TIMEOUT_MESSAGE.test(error?.message)) {
    report.timeOut(name, error); // A timeout in a test's own arguments cannot be lifted.
  } else {
    report.fail(name, error);
  }
}

export default class Runner extends TestRunner {
  constructor(config) {
    super(config);
    // A worker that runs several files passes the same configuration again.
    config.projectTimeoutMs ??= config.testTimeout;
    if (report.selectedTest) {
      config.testTimeout = report.TIMEOUT_MS_MAX;
      config.hookTimeout = report.TIMEOUT_MS_MAX;
    }
  }

  onCollected(files) {
    for (const file of files) {
      select(file, [], report.uniqueNames());
    }
    for (const [test, name] of names) {
      test.retry = 0;
      test.repeats = 0;
      if (test.mode === "skip" || test.mode === "todo" || test.fails) {
        report.skip(name);
      }
    }
    return super.onCollected?.(files);
  }

  async runTask(test) {
    const hasOwnTimeout = test.timeout !== undefined && test.timeout !== this.config.testTimeout;
    const timeoutMs = hasOwnTimeout ? test.timeout : this.config.projectTimeoutMs;
    report.start(names.get(test), timeoutMs > 0 && timeoutMs < TIMEOUT_MS_DEFAULT);
    try {
      await getTestFn(test)();
    } catch (error) {
      reportFailure(names.get(test), error);
      throw error;
    }
    report.end(names.get(test));
  }

  onAfterRunTask(test) {
    if (test.mode === "skip" || test.result.state === "skip") {
      report.skip(names.get(test));
    } else if (test.result.state === "fail") {
      reportFailure(names.get(test), test.result.errors[0]);
    }
    return super.onAfterRunTask(test);
  }

  onAfterRunSuite(suite) {
    if (suite.result?.errors?.length) {
      const name = report.selectedTest ?? report.nameOf(suite.file.filepath, [suite.name]);
      reportFailure(name, suite.result.errors[0]);
    }
    return super.onAfterRunSuite(suite);
  }
}
