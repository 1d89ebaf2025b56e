// Configures Vitest. This file is one of its reporters, because a reporter gets the configuration before any test runs.
"use strict";

const { pathToFileURL } = require("node:url");
const report = require("./report.cjs");
const Sequencer = require("./sequencer.cjs");

const REMOVED_OPTIONS = [
  ...["--coverage", "--coverage.enabled", "--watch", "-w", "--run", "--ui"],
  ...["--fileParallelism", "--file-parallelism", "--no-file-parallelism"],
];

module.exports = class Reporter {
  onInit(vitest) {
    for (const project of vitest.projects) {
      const vite = project.vite ?? project.server; // Vitest 3 has renamed it.
      vite.config.server.fs.allow.push(__dirname);
      project.config.runner ??= require.resolve("./vitest_runner.mjs");
      project.config.bail = 0;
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
  // Vite can refuse to read a file outside the project, but it leaves a data URL to Node.
  const source = `export { default } from "${pathToFileURL(__filename)}";`;
  const reporters = ["--reporter=default", `--reporter=data:text/javascript;base64,${btoa(source)}`];
  report.replaceOptions(REMOVED_OPTIONS, ["--run", "--coverage.enabled=false", "--no-file-parallelism", ...reporters]);
};
