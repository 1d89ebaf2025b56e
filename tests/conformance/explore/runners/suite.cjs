// The same tests for each runner. The body of a test prints a line, which shows that it has run.
const assert = require("node:assert/strict");
const { call, count, countWithRetry } = require("./counter.cjs");

module.exports = ({ describe, it, beforeAll, beforeEach, afterEach }) => {
  describe("visits", () => {
    beforeEach(() => call("DEL visits"));
    afterEach(() => call("DEL likes"));

    it("counts (once) + $HOME", async () => {
      console.log("ran the first");
      assert.equal(await count("likes"), 1);
    });

    it("counts (once) + $HOME", async () => {
      console.log("ran the second");
      assert.equal(await countWithRetry("visits"), 1);
    });

    it("needs only its hooks", () => console.log("ran the third"));

    it.skip("is skipped", () => count("skipped"));
  });

  describe("others", () => {
    beforeAll(() => console.log("ran another suite's hook"));

    it("is unrelated", () => console.log("ran the fourth"));
  });
};
