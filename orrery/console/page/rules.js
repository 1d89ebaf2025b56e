/** The active fault rules, at the bottom of every page. Rules can name keys, so the console returns them only to administrators. */

import { ask, isAdmin, remove } from "./api.js";
import { displayLogged } from "./bytes.js";
import { count, make, seconds, table } from "./dom.js";

const HEADS = ["Active fault rule", "ID", "Probability", "Matches", "Hits", "Ends in", ""];

export class Rules {
  /** `acted(outcome)` receives the result of each change. */
  constructor(element, acted) {
    Object.assign(this, { element, acted, lines: new Map(), loads: 0, lastLoad: 0 });
    this.table = table(HEADS, []);
    this.notice = make("p", { className: "problem" });
    this.problem = make("p", { className: "problem", role: "alert" });
    element.append(this.notice, this.problem, this.table);
    new ResizeObserver(() => document.body.style.setProperty("--rules-height", `${element.offsetHeight}px`)).observe(element);
  }

  show(picture) {
    this.hasRules = picture.has_fault_rules;
    if (!isAdmin) this.draw([], this.hasRules ? "Fault rules are active. `orrery fault list` shows them." : "");
    else if (!this.loads && (this.hasRules || !this.element.hidden)) this.load();
  }

  /** Adds a `RequestRule` of orrery/console/fault_rules.py. Throws an Error if no node has it. */
  async add(rule) {
    await this.report(await ask("api/fault-rules", rule));
  }

  async remove(id) {
    await this.report(await remove(`api/fault-rules/${id}`)
      .catch(error => ({ command: `orrery fault remove ${id}`, ok: false, problem: error.message })));
  }

  report(outcome) {
    this.acted(outcome);
    this.problem.replaceChildren(...outcome.ok ? [] : [`${outcome.command}: ${outcome.problem} `,
      make("button", { type: "button", onclick: () => { this.problem.replaceChildren(); this.load(); } }, "Dismiss")]);
    return this.load();
  }

  /** Shows the result of the latest request only, because an earlier one can predate a change. */
  async load() {
    const number = ++this.lastLoad;
    let rules = [], notice = "";
    this.loads += 1;
    try {
      rules = await ask("api/fault-rules");
    } catch (error) {
      if (this.hasRules) notice = `Fault rules are active, but cannot be listed: ${error.message}`;
    }
    this.loads -= 1;
    if (number === this.lastLoad) this.draw(rules, notice);
  }

  /** Changes only the cells that differ, so that the focus, clicks and selected text are not lost. */
  draw(rules, notice) {
    for (const [id, line] of this.lines) {
      if (!rules.some(each => each.id === id)) { line.remove(); this.lines.delete(id); }
    }
    for (const { id, rule, probability, matches, hits, remaining_s: remainingS } of rules) {
      const texts = [displayLogged(rule), id, String(probability), count(matches), count(hits), seconds(remainingS)];
      if (!this.lines.has(id)) {
        const button = make("button", { type: "button", ariaLabel: `Remove ${texts[0]}`, onclick: () => this.remove(id) }, "Remove");
        const line = make("tr", {}, ...texts.map(() => make("td", {}, make("bdi"))), make("td", {}, button));
        this.lines.set(id, this.table.tBodies[0].appendChild(line));
      }
      this.lines.get(id).querySelectorAll("bdi").forEach((cell, at) => { if (cell.textContent !== texts[at]) cell.textContent = texts[at]; });
    }
    this.notice.textContent = notice;
    this.table.hidden = !rules.length;
    this.element.hidden = !rules.length && !notice && !this.problem.textContent;
  }
}
