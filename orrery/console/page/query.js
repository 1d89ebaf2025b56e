/** The SQL editor and the result table of the data pages.
 *
 *  A result is `{ columns, rows, summary, is_cut, notices }`. A column is `{ name, type }`, and a cell is a `Value` or null.
 *  The page's service has the call `cancel`, which stops the statement with an `id`. */

import { decodeText, fromBase64 } from "./bytes.js";
import { Detail } from "./detail.js";
import { count, make, seconds } from "./dom.js";
import { DataList, workspace } from "./list.js";
import { previewValue, valueViewer } from "./value.js";

const TIME_LIMITS_S = [30, 1, 5, 120], CANCEL_INTERVAL_MS = 300, URL_CHARACTERS_MAX = 2000;
const PREVIEW_BASE64_CHARACTERS = 160, COLUMNS_MAX = 100, SCHEMA_HEIGHT_ABOVE_RESULT = "28dvh";

export const quoteIdentifier = name => `"${name.replaceAll('"', '""')}"`;

const nullMark = () => make("i", { className: "quiet" }, "NULL");

/** Returns one line for a cell. Unlike in a name, a backslash in text is not escaped: `\xff00` is the text of a `bytea` value. */
function preview(cell) {
  if (cell === null) return nullMark();
  const data = cell.data.slice(0, PREVIEW_BASE64_CHARACTERS), head = fromBase64(data), line = previewValue({ ...cell, data });
  return decodeText(head, head.length < cell.size) === null ? line : line.replace(/\\x5c(?=x[0-9a-f]{2})/gi, "\\");
}

/** Returns the pages of a result's rows, beside the values of the selected row. */
function resultTable(page, { columns, rows }) {
  // A result ends with its visit, so its selection is not a parameter of the URL.
  let selected = "";
  const own = { signal: page.signal, element: make("div"), parameter: () => selected, update: ({ row }) => { selected = row; } };
  const list = new DataList(own, {
    label: "Result",
    empty: "The query returned no rows.",
    load: ({ cursor, limit }) => {
      const start = Number(cursor), end = Math.min(start + limit, rows.length);
      return {
        rows: Array.from({ length: end - start }, (_, at) => start + at), next: end < rows.length ? String(end) : "",
        note: columns.length > COLUMNS_MAX ? `Select a row to see the columns after the first ${COLUMNS_MAX}.` : "",
      };
    },
    columns: [["Row", at => at + 1], ...columns.slice(0, COLUMNS_MAX).map(({ name }, column) => [name, at => preview(rows[at][column])])],
    id: String,
    selection: "row",
    onSelect: () => detail.refresh(),
  });
  const detail = new Detail(own, "row", id => ({
    title: `Row ${Number(id) + 1}`,
    actions: [make("button", { type: "button", onclick: () => list.select("") }, "Close")],
    content: rows[id].flatMap((cell, at) => [
      make("h3", {}, make("bdi", {}, columns[at].name), " ", make("span", { className: "quiet" }, columns[at].type)),
      cell === null ? nullMark() : valueViewer(cell)]),
  }));
  list.element.querySelector("table").style.minWidth = "max-content";
  list.restart();
  return workspace(list, detail);
}

export class QueryEditor {
  /** `execute(sql, send)` returns a result. `send(call, parameters)` runs a call that the user can cancel, and adds `sql`,
   *  `id` and `timeout_s`. `problem` is the reason why this browser cannot run queries, or "". `schema` is the detail view
   *  of the selected table, which is shown above the result. `hint` is shown below the editor.
   *
   *  The URL has the last query that succeeded, unless its result has `is_write`: such a statement can contain a password.
   *  Opening a URL never runs its query. */
  constructor(page, { execute, schema, placeholder, hint = "", problem = "" }) {
    Object.assign(this, { page, execute, schema });
    this.input = make("textarea", { name: "sql", rows: 4, spellcheck: false, placeholder, value: page.parameter("sql") });
    // A link from another site can fill the editor, so no line may be hidden below a harmless beginning.
    this.input.rows = Math.max(this.input.rows, this.input.value.split("\n").length);
    const fit = new ResizeObserver(() => requestAnimationFrame(() => {  // Long lines wrap.
      if (this.input.scrollHeight > this.input.clientHeight) this.input.style.height = `${this.input.scrollHeight + 2}px`;
    }));
    if (this.input.value) fit.observe(this.input);
    this.input.addEventListener("input", () => fit.disconnect());
    this.input.onkeydown = event => {
      if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
      event.preventDefault();
      this.run();
    };
    this.timeLimit = make("select", { name: "timeout", ariaLabel: "Time limit" }, ...TIME_LIMITS_S.toSorted((one, other) => one - other)
      .map(value => make("option", { value, selected: value === TIME_LIMITS_S[0] }, `Time limit: ${value} s`)));
    this.start = make("button", { type: "button", disabled: problem !== "", title: "Ctrl+Enter", onclick: () => this.run() }, "Run");
    this.stop = make("button", { type: "button", hidden: true, onclick: () => this.cancel() }, "Cancel query");
    this.status = make("span", { className: "quiet summary", role: "status" }, problem);
    this.output = make("div", { className: "result" });
    const toolbar = make("div", { className: "toolbar" }, this.start, this.timeLimit, this.stop, this.status);
    Object.assign(toolbar.style, { alignItems: "center", marginTop: "8px" });
    this.element = make("section", { className: "query", ariaLabel: "Query" },
      make("label", { className: "field" }, make("span", {}, "SQL"), this.input, hint && make("span", {}, hint)), toolbar, schema, this.output);
    Object.assign(this.element.style, { flex: 1, minWidth: 0 });
    Object.assign(schema.style, { position: "static", maxHeight: "none", marginBottom: "12px" });
    page.signal.addEventListener("abort", () => this.cancel());
  }

  /** Returns the editor with a narrow column for the list of tables. */
  beside(...children) {
    const tables = make("div", { className: "schema" }, ...children);
    tables.style.flex = "0 0 min(320px, 100%)";
    return make("div", { className: "workspace" }, tables, this.element);
  }

  /** Restores the full height of the schema, which a query reduces so that its result is in view. */
  expandSchema() {
    this.schema.style.maxHeight = "none";
  }

  /** Runs `sql`, or else the text in the editor. */
  async run(sql = this.input.value) {
    if (this.isBusy) return;
    this.input.value = sql;
    if (this.start.disabled || !sql.trim()) return;
    this.isBusy = this.start.ariaDisabled = true;
    this.output.replaceChildren();
    this.schema.style.maxHeight = SCHEMA_HEIGHT_ABOVE_RESULT;
    try {
      this.show(sql, await this.execute(sql, (call, parameters) => this.send(call, { ...parameters, sql })));
    } catch (error) {
      this.status.textContent = "";
      this.output.replaceChildren(make("pre", { className: "problem", role: "alert" }, error.message));
    } finally {
      this.isBusy = this.start.ariaDisabled = false;
    }
  }

  async send(call, parameters) {
    const id = this.runningId = crypto.getRandomValues(new BigUint64Array(2)).join("-"), startMs = performance.now();
    [this.stop.hidden, this.status.textContent] = [false, "Running…"];
    try {
      const result = await this.page.call(call, { ...parameters, id, timeout_s: Number(this.timeLimit.value) });
      this.page.signal.throwIfAborted();  // Prevents a confirmation dialog on another page.
      return result;
    } finally {
      if (document.activeElement === this.stop) this.start.focus();
      [this.runningId, this.stop.hidden, this.status.textContent] = ["", true, ""];
      this.elapsedS = (performance.now() - startMs) / 1000;
    }
  }

  /** Repeats the request until the statement ends, because it can arrive before the statement has started. */
  async cancel() {
    for (const id = this.runningId; id && id === this.runningId;) {
      this.status.textContent = "Canceling…";
      await this.page.call("cancel", { id }).catch(() => { /* The statement's own call reports errors. */ });
      await new Promise(done => setTimeout(done, CANCEL_INTERVAL_MS));
    }
  }

  show(sql, result) {
    const { columns, rows, summary, notices = [], is_cut: isCut, is_write: isWrite } = result;
    this.page.update({ sql: isWrite || sql.length > URL_CHARACTERS_MAX ? "" : sql }, { replace: true });
    this.status.textContent = `${summary || `${count(rows.length)} ${rows.length === 1 ? "row" : "rows"}`} in ${seconds(this.elapsedS)}`;
    const cut = `The result is cut after ${count(rows.length)} rows. Use WHERE, or ORDER BY with OFFSET, to see the others.`;
    this.output.replaceChildren(notices.length ? make("pre", { className: "quiet" }, notices.join("\n")) : "",
      isCut ? make("p", { className: "problem cut" }, cut) : "", columns.length ? resultTable(this.page, result) : "");
  }
}
