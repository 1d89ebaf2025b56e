require("./suite.cjs")({ describe, it, beforeAll: before, beforeEach, afterEach });
