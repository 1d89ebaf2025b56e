/** The buttons that create a fault rule for the requests that resemble a logged one. */

import { get } from "./api.js";
import { displayLogged } from "./bytes.js";
import { make } from "./dom.js";
import { editDialog } from "./forms.js";

const DEFAULT_DURATION_S = 60;
const DURATIONS = [[10, "10 seconds"], [DEFAULT_DURATION_S, "1 minute"], [300, "5 minutes"], [3600, "1 hour"]];
const EFFECTS = {
  "error": "returns an error, and is not applied",
  "error-after": "is applied, and returns an error",
  "drop-request": "closes the connection, and is not applied",
  "drop-response": "is applied, and closes the connection",
  "delay": "is applied late",
  "delay-response": "is applied, and responds late",
  "partial": "fails in part, or returns a short result",
  "duplicate": "delivers a message again",
  "stale": "returns an older result",
  "rebalance": "rebalances the consumer group",
  "compacted": "cancels the watch",
  "silence": "is applied, and never responds",
  "outage": "closes the connection, also for every retry",
  "kill-client": "kills the sender, and is not applied",
  "kill-client-after": "is applied, and kills the sender",
};

export class RequestFaults {
  /** `rules` is the `Rules` of rules.js. `onProblem(text)` receives the error of a rule without a dialog, or "". */
  constructor(rules, onProblem) {
    Object.assign(this, { rules, onProblem, faults: new Map() });
  }

  /** Loads the faults of the running nodes' operations. */
  async load(signal) {
    for (const { protocol, operation, faults } of await get("api/fault-kinds", signal)) this.faults.set(`${protocol}:${operation}`, faults);
  }

  /** Returns the buttons for an entry of the request log, or none if its operation cannot get faults. */
  buttons(entry, label, otherLabel) {
    const faults = this.faults.get(`${entry.protocol}:${entry.operation}`);
    if (!faults) return [];
    const kinds = [...new Set([...Object.keys(EFFECTS), ...Object.keys(faults)])].filter(kind => kind in faults);
    const resources = entry.resources.filter(Boolean), name = `${entry.protocol}:${entry.operation}`;
    const choose = () => this.choose(entry, resources, kinds, faults);
    // No rule selects only an empty name, so the user must confirm a rule for all resources.
    const inject = entry.resources.length && !resources.length ? choose : () => this.inject(entry, resources[0], kinds[0]);
    const button = (text, title, run) => make("button", {
      type: "button", title, onclick: event => { event.stopPropagation(); if (event.detail < 2) run(); },
    }, text);
    const target = [name, ...resources.slice(0, 1).map(displayLogged)].join(" ");
    return [button(label, `Inject ${kinds[0]} into ${target} for 1 minute`, inject), button(otherLabel, `Choose a fault for ${target}`, choose)];
  }

  async inject({ protocol, operation }, resource, fault) {
    try {
      await this.rules.add({ protocol, operation, resource, fault, duration_s: DEFAULT_DURATION_S });
      this.onProblem("");
    } catch (error) {
      this.onProblem(`The rule was not added: ${error.message}`);
    }
  }

  choose({ protocol, operation }, resources, kinds, faults) {
    const kind = make("select", { name: "fault" }, ...kinds.map(value => make("option", { value }, value in EFFECTS ? `${value}: ${EFFECTS[value]}` : value)));
    const code = make("select", { name: "code" }), delay = make("input", { name: "delay", value: "2s", spellcheck: false, autocomplete: "off" });
    const field = (label, control) => ({ name: control.name, element: make("label", { className: "field" }, make("span", {}, label), control), read: () => control.value });
    const fields = [field("Fault", kind), field("Error", code), field("Delay, such as 500ms or 2s", delay)];
    (kind.onchange = () => {
      code.replaceChildren(...faults[kind.value].map(value => make("option", { value }, value)));
      fields[1].element.hidden = !code.length;
      fields[2].element.hidden = !kind.value.startsWith("delay");
    })();
    return editDialog(`Inject a fault into ${protocol}:${operation}`, "Add rule", [
      { name: "resource", label: "Resource", options: [...resources.map((each, at) => [at, displayLogged(each)]), ["all", "All resources"]] },
      ...fields,
      { name: "selection", label: "Requests", options: [["1", "All"], ["next", "Only the next one"], ["0.5", "50%"], ["0.1", "10%"]] },
      { name: "duration", label: "Duration", options: DURATIONS, value: DEFAULT_DURATION_S },
    ], ({ resource, fault, selection, duration }) => {
      const value = fault.startsWith("delay") ? delay.value.trim() : code.value;
      return this.rules.add({
        protocol, operation, resource: resources[resource], fault: value ? `${fault}=${value}` : fault, duration_s: Number(duration),
        ...selection === "next" ? { nth: 1 } : { probability: Number(selection) },
      });
    });
  }
}
