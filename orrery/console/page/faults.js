/** The fault injection bar. An action that can interrupt clients runs only after a confirmation. */

import { ask, canWrite } from "./api.js";
import { make } from "./dom.js";

const CONSEQUENCES = {
  kill: "The process ends immediately, as with kill -9. Its data stays on disk.",
  pause: "The process hangs until you resume it.",
  stop: "The process shuts down gracefully.",
  partition: "Traffic on these links is lost until you heal them.",
};
const SHARED_PROCESS_EFFECTS = { kill: "stop", stop: "stop", pause: "hang" };

export class Faults {
  /** `acted(outcome)` receives the result of each action. */
  constructor(element, acted) {
    this.acted = acted;
    this.node = make("select", { ariaLabel: "Node", onchange: () => this.update() });
    this.peer = make("select", { ariaLabel: "Other side of the partition" });
    this.oneWay = make("input", { type: "checkbox" });
    const forNode = command => this.button(command, () => ({ nodes: [this.node.value] }));
    this.buttons = {
      kill: forNode("kill"), pause: forNode("pause"), resume: forNode("resume"), stop: forNode("stop"), start: forNode("start"),
      partition: this.button("partition", () => ({ nodes: [this.node.value, this.peer.value].filter(Boolean), one_way: this.oneWay.checked })),
      heal: this.button("heal", () => ({})),
    };
    const { kill, pause, resume, stop, start, partition, heal } = this.buttons;
    for (const button of Object.values(this.buttons)) button.hidden = true;  // They need the first snapshot.
    this.dialog = make("dialog");
    element.append(make("b", {}, "Inject a fault"), this.node, kill, pause, resume, stop, start, partition,
      make("label", {}, "from ", this.peer), make("label", { title: "Drop only what the node sends" }, this.oneWay, " one way"), heal,
      canWrite ? "" : make("span", { className: "quiet" }, document.body.dataset.login ? "These require the write role." : "Open the full address that `orrery up` prints to enable these."),
      this.dialog);
  }

  /** Selecting a node targets it. Selecting a service targets its leader, or else its first node. */
  show(picture, selected) {
    this.picture = picture;
    const nodes = picture.processes.map(each => each.node);
    if (nodes.join() !== this.nodes) {
      this.nodes = nodes.join();
      this.node.replaceChildren(...nodes.map(each => make("option", { value: each }, each)));
      this.peer.replaceChildren(make("option", { value: "" }, "all others"), ...nodes.map(each => make("option", {}, each)));
      this.selected = "";
    }
    if (selected !== this.selected) {
      this.selected = selected;
      const candidates = picture.processes.filter(each => each.node === selected || each.service === selected);
      this.node.value = (candidates.find(each => each.role === "leader") ?? candidates[0])?.node ?? nodes[0];
    }
    this.update();
  }

  update() {
    const { pid, state } = this.picture.processes.find(each => each.node === this.node.value);
    const offered = {
      kill: pid, stop: pid, pause: pid && state !== "paused", resume: state === "paused", start: !pid,
      partition: true, heal: this.picture.cuts.length || this.picture.has_fault_rules,
    };
    for (const [command, button] of Object.entries(this.buttons)) button.hidden = !offered[command];
  }

  /** `options()` returns the action's arguments at the time of the click. */
  button(command, options) {
    const label = command[0].toUpperCase() + command.slice(1);
    const button = make("button", { type: "button", className: command, disabled: !canWrite, title: `orrery ${command}` }, label);
    button.onclick = async () => {
      const action = { command, ...options() };
      if (command in CONSEQUENCES && !await this.confirm(label, action)) return;
      button.disabled = true;
      try {
        this.acted(await ask("api/actions", action));
      } catch (error) {
        this.acted({ command: `orrery ${command}`, ok: false, problem: error.message });
      }
      button.disabled = false;
    };
    return button;
  }

  confirm(label, { command, nodes: [node, peer] }) {
    const { dialog } = this;
    const question = command === "partition" ? `Partition ${node} from ${peer ?? "all other nodes"}?` : `${label} ${node}?`;
    const { processes } = this.picture, { pid } = processes.find(each => each.node === node);
    const effect = pid !== null && processes.filter(each => each.pid === pid).length > 1 && SHARED_PROCESS_EFFECTS[command];
    const warning = effect ? make("p", { className: "problem" }, `All services will ${effect}, because they share one process in the small profile.`) : "";
    dialog.replaceChildren(make("h2", {}, question), warning, make("p", {}, CONSEQUENCES[command]),
      make("form", { method: "dialog", className: "buttons" },
        make("button", { value: "", autofocus: true }, "Cancel"), make("button", { value: "yes", className: "confirm" }, label)));
    dialog.returnValue = "";
    dialog.showModal();
    return new Promise(done => { dialog.onclose = () => done(dialog.returnValue === "yes"); });
  }
}
