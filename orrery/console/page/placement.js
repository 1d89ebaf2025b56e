/** The table of a service's nodes with their replicas and moves. It is hidden while every node has every shard. */

import { make, table } from "./dom.js";

const HEADS = ["Node", "Zone", "Replicas", "Leaders", "Size", "Moves"];

export class Placement {
  constructor() {
    this.element = make("div", { className: "placement", hidden: true });
    this.shown = "";
  }

  show(placement) {
    const text = JSON.stringify(placement ?? null);
    if (text === this.shown) return;  // Replacing the table would clear the user's selection.
    this.shown = text;
    this.element.hidden = !placement;
    if (!placement) return;
    this.element.replaceChildren(
      make("h3", {}, "Placement"), table(HEADS, placement.rows), ...placement.notes.map(note => make("p", { className: "quiet" }, note)));
  }
}
