import * as vitest from "vitest";
import declare from "./suite.cjs";

declare(vitest);
