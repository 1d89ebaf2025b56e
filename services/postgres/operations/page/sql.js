/** Shows a database's schema and runs statements, with a login that only this tab stores. */

import { editProblem } from "../../api.js";
import { displayText } from "../../bytes.js";
import { Detail } from "../../detail.js";
import { count, make, table } from "../../dom.js";
import { changeButton, confirmChange, filterBar } from "../../forms.js";
import { DataList } from "../../list.js";
import { QueryEditor, quoteIdentifier } from "../../query.js";

const STORED_LOGIN = "orrery-postgres-login", QUOTED_CHARACTERS_MAX = 600;
const consoleUser = document.body.dataset.user ?? "";

export default function show(page) {
  const stored = JSON.parse(sessionStorage.getItem(STORED_LOGIN));
  if (stored?.consoleUser === consoleUser) showDatabase(page, stored.login);
  else showLogin(page);
}

function showLogin(page) {
  sessionStorage.removeItem(STORED_LOGIN);
  const field = (name, label, properties) => make("label", { className: "field" }, make("span", {}, label),
    make("input", { name, required: true, spellcheck: false, autocomplete: "off", ...properties }));
  const problem = make("p", { className: "problem", role: "alert" });
  const form = make("form", { className: "login", method: "dialog" }, make("h2", {}, "Connect to a database"),
    field("user", "User", { value: "postgres" }), field("password", "Password", { type: "password" }), field("database", "Database", { value: "postgres" }),
    make("div", { className: "toolbar" }, make("button", {}, "Connect")), problem,
    make("p", { className: "quiet" }, "Only this tab stores the login. ", make("code", {}, "orrery env"), " prints the superuser's as PGUSER and PGPASSWORD."));
  form.onsubmit = async event => {
    event.preventDefault();
    const login = Object.fromEntries(new FormData(form));
    try {
      await page.call("list", { login, limit: 1 }, page.signal);
      sessionStorage.setItem(STORED_LOGIN, JSON.stringify({ consoleUser, login }));
      showDatabase(page, login);
    } catch (error) {
      problem.textContent = error.message;
    }
  };
  page.element.replaceChildren(form);
  form.elements.password.focus();
}

function showDatabase(page, login) {
  const list = new DataList(page, {
    label: "Tables",
    empty: "This database has no tables. CREATE TABLE creates one.",
    load: (part, signal) => page.call("list", { ...part, login, contains: page.parameter("contains") }, signal),
    columns: [["Name", row => displayText(`${row.schema}.${row.name}`)], ["Kind", row => row.kind]],
    id: row => row.oid,
    selection: "table",
    onSelect: () => { editor.expandSchema(); detail.refresh(); },
  });

  const detail = new Detail(page, "table", async (oid, signal) => {
    const found = await page.call("describe", { login, oid }, signal);
    const section = (heads, rows) => rows.length ? table(heads, rows) : "";
    const selectRows = () => {
      list.select("");
      editor.run(`SELECT * FROM ${quoteIdentifier(found.schema)}.${quoteIdentifier(found.name)} LIMIT 100`);
    };
    return {
      title: displayText(`${found.schema}.${found.name}`),
      facts: { Owner: found.owner, "Estimated rows": found.estimated_rows ? count(found.estimated_rows) : "unknown" },
      actions: [changeButton("Select rows", selectRows), make("button", { type: "button", onclick: () => list.select("") }, "Close")],
      content: [found.is_cut ? make("p", { className: "problem cut" }, "The definition is too large, so only its beginning is shown.") : "",
        section(["Column", "Type", "Attributes"], found.columns), section(["Constraint", "Definition"], found.constraints), section(["Index"], found.indexes)],
    };
  });

  async function execute(sql, send) {
    const result = await send("read", { login });
    if (!result.is_write) return result;
    const quoted = sql.length > QUOTED_CHARACTERS_MAX ? `${sql.slice(0, QUOTED_CHARACTERS_MAX)}… (${count(sql.length)} characters)` : sql;
    // The dialog closes before the statement runs, so that the user can cancel it.
    if (!await confirmChange("Run and commit", `Change data in ${login.database}?`, () => {}, quoted)) {
      throw new Error(`Nothing was committed: ${result.summary}`);
    }
    const written = await send("write", { login });
    list.refresh();
    detail.refresh();
    return written;
  }

  const editor = new QueryEditor(page, {
    execute, schema: detail.element, placeholder: "SELECT version()", problem: editProblem && `Any SQL statement can change data. ${editProblem}`,
    hint: "Each statement runs in its own session and transaction. Settings and temporary tables do not reach the next one.",
  });
  const disconnect = make("button", { type: "button", className: "link", onclick: () => { editor.cancel(); showLogin(page); } }, "Disconnect");
  page.element.replaceChildren(editor.beside(make("p", { className: "session" }, make("bdi", {}, `${login.user}@${login.database}`), disconnect),
    filterBar(page, [{ name: "contains", label: "Name contains" }], () => { list.restart(); detail.refresh(); }), list.element));
  list.restart();
  detail.refresh();
}
