// A sequencer for Jest and Vitest that runs only the file of the selected test.
"use strict";

const report = require("./report.cjs");

module.exports = class Sequencer {
  sort(files) {
    // Jest has `path`, and Vitest has `moduleId`.
    return files.filter((file) => report.isFileSelected(file.path ?? file.moduleId));
  }

  shard(files) {
    return files;
  }

  cacheResults() {}
};
