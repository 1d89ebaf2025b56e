jest.retryTimes(2);
require("./suite.cjs")({ describe, it, beforeAll, beforeEach, afterEach });
