// Configures Vitest. This file is one of its reporters, because a reporter gets the configuration before any test runs.
"use strict";

const report = require("./report.cjs");
const Sequencer = require("./sequencer.cjs");

const REMOVED_OPTIONS = [
  ...["--coverage", "--coverage.enabled", "--watch", "-w", "--run", "--ui"],
  ...["--fileParallelism", "--file-parallelism", "--no-file-parallelism"],
];

module.exports = class Reporter {
  onInit(vitest) {
    for (const { config } of vitest.projects) {
      config.runner ??= require.resolve("./vitest_runner.mjs");
      config.bail = 0;
    }
    vitest.config.bail = 0;
    if (report.selectedTest) {
      vitest.config.sequence.sequencer = Sequencer;
      vitest.config.passWithNoTests = true; // The test may belong to a later step of the command.
    }
  }
};

module.exports.adapt = () => {
  if (process.argv[2] === "watch" || process.argv[2] === "dev") {
    process.argv[2] = "run";
  }
  const reporters = ["--reporter=default", `--reporter=${__filename}`];
  report.replaceOptions(REMOVED_OPTIONS, ["--run", "--coverage.enabled=false", "--no-file-parallelism", ...reporters]);
};
