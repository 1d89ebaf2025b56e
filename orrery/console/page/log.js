/** The log viewer, which streams a process's log while it is open. */

import { follow } from "./api.js";
import { make } from "./dom.js";

const LINES_MAX = 1000;

export class Log {
  constructor(node) {
    this.node = node;
    this.lines = make("ol");
    this.level = make("select", { onchange: () => this.read() },
      ...["debug", "info", "warning", "error"].map(level => make("option", { selected: level === "info" }, level)));
    this.element = make("details", { className: "log", ontoggle: () => this.element.open ? this.read() : this.close() },
      make("summary", {}, "Log"), make("label", {}, "Minimum level ", this.level), this.lines);
  }

  close() {
    this.following?.abort();
  }

  async read() {
    this.close();
    const { signal } = this.following = new AbortController();
    // A hidden tab releases its connection.
    const hiding = new AbortController(), reading = AbortSignal.any([signal, hiding.signal]);
    document.addEventListener("visibilitychange", () => document.hidden ? hiding.abort() : this.read(), { signal });
    this.lines.replaceChildren();
    try {
      await follow(`api/logs/${encodeURIComponent(this.node)}?level=${this.level.value}`, (_, lines) => this.add(lines), reading);
    } catch (error) {
      if (!reading.aborted) this.add([{ level: "error", text: error.message }]);
    }
  }

  /** Keeps the scroll position if the user has scrolled up. */
  add(lines) {
    const { scrollTop, scrollHeight, clientHeight } = this.lines, isAtEnd = scrollTop + clientHeight > scrollHeight - 8;
    this.lines.append(...lines.map(({ level, text }) => make("li", { className: level }, make("bdi", {}, text))));
    while (this.lines.children.length > LINES_MAX) this.lines.firstChild.remove();
    if (isAtEnd) this.lines.scrollTop = this.lines.scrollHeight;
  }
}
