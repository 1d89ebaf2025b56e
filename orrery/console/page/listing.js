/** A paginated list of a service's data. It is polled, and only changed rows are redrawn. The service defines the
 *  content (plugin/views.py). */

import { ask } from "./api.js";
import { make, table, withCode } from "./dom.js";

const TYPED_MS = 250;
const LOOK_AGAIN_MS = 2500;
const BREAK = 20;  // The minimum polling interval, as a multiple of the last request's duration.
const NAME_MAX = 300;
const LONG = 16;  // Cells with more characters are wrapped.

/** Returns all lists of a service. */
export async function listingsOf(service) {
  const views = await ask(`api/views/${service}`);
  return views.map((view, number) => new Listing(`api/views/${service}/${number}`, view));
}

class Listing {
  constructor(path, { title, heads, none, has_details: hasDetails, filter_label: filterLabel }) {
    Object.assign(this, { path, heads, none, hasDetails });
    this.prefix = this.from = this.opened = this.folder = "";
    this.note = make("span", { className: "quiet" });
    this.body = make("div", { className: "listing" });
    this.back = make("button", { type: "button", hidden: true, onclick: () => this.turn("") }, "First page");
    this.more = make("button", { type: "button", hidden: true, onclick: () => this.turn(this.next) }, "Next page");
    this.input = make("input", { type: "search", spellcheck: false, autocomplete: "off" });
    this.input.oninput = () => {
      clearTimeout(this.typed);
      this.typed = setTimeout(() => { this.prefix = this.input.value; this.turn(""); }, TYPED_MS);
    };
    this.element = make("section", {}, make("h3", {}, title, " ", this.note),
      make("label", { className: "filter" }, make("span", {}, filterLabel), this.input),
      this.body, make("p", { className: "pages" }, this.back, " ", this.more));
  }

  turn(from) {
    this.from = from;
    this.opened = "";
    return this.refresh();
  }

  enter(folder) {
    this.folder = folder;
    this.input.value = this.prefix = "";
    return this.turn("");
  }

  /** Refreshes the list if a poll is due. Slow lists are polled less often. */
  look() {
    if (performance.now() >= this.dueMs) this.refresh();
  }

  /** Reloads the list. Requests run one at a time, so that an old response cannot overwrite a newer one. */
  async refresh() {
    if (this.looking) { this.again = true; return; }
    this.looking = true;
    const beganMs = performance.now();
    do {
      this.again = false;
      try {
        const { prefix, from: start, opened, folder } = this;
        const { rows, next, note, details } = await ask(`${this.path}?${new URLSearchParams({ prefix, start, opened, folder })}`);
        if (this.again) continue;
        this.next = next;
        this.note.textContent = note;
        this.more.hidden = !next;
        this.back.hidden = !this.from;
        this.draw(rows.length ? this.table(rows, details) : make("p", { className: "quiet" }, ...withCode(this.prefix ? "No matches." : this.none)));
      } catch (error) {
        this.draw(make("p", { className: "problem" }, error.message));
      }
    } while (this.again);
    this.looking = false;
    const endedMs = performance.now();
    this.dueMs = endedMs + Math.max(LOOK_AGAIN_MS, BREAK * (endedMs - beganMs));
  }

  table(rows, details) {
    return make("table", {},
      make("thead", {}, make("tr", {}, ...this.heads.map(head => make("th", { scope: "col" }, head)))),
      make("tbody", {}, ...rows.flatMap(({ name, cells, folder }) => {
        const isOpen = name === this.opened && details !== null;
        const shown = make("bdi", {}, visible(name.length > NAME_MAX ? `${name.slice(0, NAME_MAX)}…` : name));
        const button = make("button", { type: "button", className: "name" }, shown);
        button.dataset.name = name;
        if (folder === null) button.setAttribute("aria-expanded", isOpen);
        button.onclick = () => {
          if (folder !== null) { this.enter(folder); return; }
          this.opened = isOpen ? "" : name;
          this.refresh();
        };
        const line = make("tr", {}, make("td", {}, this.hasDetails || folder !== null ? button : shown), ...cells.map(cell => make("td", { className: cell.length > LONG ? "long" : "" }, cell)));
        return isOpen ? [line, make("tr", { className: "detail" }, make("td", { colSpan: this.heads.length }, detailsOf(details)))] : [line];
      })));
  }

  draw(content) {
    const old = this.body.firstChild;
    if (old?.isEqualNode(content)) return;
    const focused = this.body.contains(document.activeElement) ? document.activeElement.dataset.name : undefined;
    this.body.replaceChildren(content);
    if (focused !== undefined) [...this.body.querySelectorAll("button")].find(each => each.dataset.name === focused)?.focus();
  }
}

function detailsOf({ heads, rows, text, note }) {
  return make("div", {}, heads.length ? table(heads, rows) : "", text ? make("pre", { dir: "auto" }, text) : "",
    make("small", { className: "quiet" }, note));
}

/** Replaces control characters with visible symbols, so that no name looks empty or identical to another. */
const visible = text => text.replace(/[\u0000-\u001f\u007f]/g, each =>
  each === "\u007f" ? "\u2421" : String.fromCharCode(0x2400 + each.charCodeAt(0)));
