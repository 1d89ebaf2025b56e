import { afterEach, before, beforeEach, describe, it } from "node:test";
import declare from "./suite.cjs";

declare({ describe, it, beforeAll: before, beforeEach, afterEach });
