/** Displays the stack traces of Python, Java, .NET, JavaScript, Go and Ruby applications. */

import { make } from "../../dom.js";

const STACK_KEY = /(?:^|[._])stack(?:_?trace)?$/i;
const FRAME = /^\s|\.(?:go|rb):\d|^[\w./*()-]+\(.*\)$/;
const FRAME_START = /^\s*(?:at |File "|from )|^\S|\.go:\d/;
const LIBRARY = /(?:site|dist)-packages|\/lib\/python\d|node_modules|node:internal|\/pkg\/mod\/|\/go\/src\/|\/gems\/|at (?:javax?|jdk|sun|org\.springframework|System|Microsoft)\./;
const STYLED_LINES_MAX = 2000, FRAME_CHARACTERS_MAX = 1000;

export const isStackTrace = (key, value) => STACK_KEY.test(key) && value.includes("\n");

/** Returns one block for each line. Messages are emphasized, and the frames of libraries are dimmed. */
export function stackTrace(text) {
  const lines = text.trimEnd().split(/(?<=\n)/);
  let isLibrary = false;
  const styled = lines.slice(0, STYLED_LINES_MAX).map(line => {
    const head = line.slice(0, FRAME_CHARACTERS_MAX).trimEnd();
    if (FRAME_START.test(head)) isLibrary = LIBRARY.test(head);  // Python's line of source code belongs to the preceding frame.
    return make("span", { className: FRAME.test(head) ? isLibrary ? "quiet" : "" : "message" }, line);
  });
  return make("pre", { className: "stack", tabIndex: 0, ariaLabel: "Stack trace" }, ...styled, lines.slice(STYLED_LINES_MAX).join(""));
}
