/** Browses the catalog's namespaces, tables and views, and runs SELECT statements. */

import { displayText } from "../../bytes.js";
import { breadcrumbs, Detail } from "../../detail.js";
import { count, make, table } from "../../dom.js";
import { filterBar } from "../../forms.js";
import { DataList } from "../../list.js";
import { QueryEditor, quoteIdentifier } from "../../query.js";
import { textValue, valueViewer } from "../../value.js";

export default function show(page) {
  const namespace = page.parameters.getAll("namespace");
  const namespaceUrl = levels => page.url("sql", { namespace: levels, sql: page.parameter("sql") });
  const list = new DataList(page, {
    label: "Namespaces and tables",
    empty: `There are no ${namespace.length ? "tables in this namespace" : "namespaces"}. \`orrery tables mirror TOPIC\` creates a table.`,
    load: (part, signal) => page.call("list", { ...part, namespace, contains: page.parameter("contains") }, signal),
    columns: [["Name", row => displayText(row.name)], ["Kind", row => row.kind]],
    href: row => row.kind === "namespace" ? namespaceUrl([...namespace, row.name]) : undefined,
    id: page.isReader ? undefined : row => `${row.kind}:${row.name}`,
    selection: "entry",
    onSelect: () => { editor.expandSchema(); detail.refresh(); },
  });

  const detail = new Detail(page, "entry", async (id, signal) => {
    const [kind] = id.split(":"), name = id.slice(kind.length + 1);
    const found = await page.call("describe", { namespace, kind, name }, signal);
    const button = (label, onclick) => make("button", { type: "button", onclick }, label);
    const selectRows = () => {
      list.select("");
      editor.run(`SELECT * FROM ${quoteIdentifier(namespace.join("."))}.${quoteIdentifier(name)} LIMIT 100`);
    };
    const data = { Records: found.records || "unknown", Snapshots: count(found.snapshots), Partitioning: found.partitioning.join(", ") || "none" };
    return {
      title: displayText([...namespace, name].join(".")),
      facts: { ...kind === "table" && data, "Format version": found.format_version, Location: found.location },
      actions: [kind === "table" ? button("Select rows", selectRows) : "", button("Close", () => list.select(""))],
      content: [table(["Column", "Type", "Required"], found.columns.map(([column, type, isRequired]) => [column, type, isRequired ? "yes" : ""])),
        ...found.definitions.map(sql => valueViewer(textValue(sql)))],
    };
  });

  const editor = new QueryEditor(page, {
    execute: (_, send) => send("query"),
    schema: detail.element,
    placeholder: "SELECT count(*) FROM NAMESPACE.TABLE",
    problem: document.body.classList.contains("shows") ? "This console has no credentials for the object store, so it cannot run queries."
      : page.isReader ? "Queries require a login with a user name and password, or the admin role." : "",
  });
  const steps = ["Catalog", ...namespace].map((name, depth) => [displayText(name), depth < namespace.length && namespaceUrl(namespace.slice(0, depth))]);
  page.element.append(editor.beside(breadcrumbs(...steps), filterBar(page, [{ name: "contains", label: "Name contains" }], () => { list.restart(); detail.refresh(); }), list.element));
  list.restart();
  detail.refresh();
}
