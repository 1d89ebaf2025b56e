/** Searches the indexes. Documents and highlights are inserted as text, never as markup. */

import { decodeText, displayText, fromBase64 } from "../../bytes.js";
import { Detail } from "../../detail.js";
import { count, make, table } from "../../dom.js";
import { filterBar } from "../../forms.js";
import { DataList, workspace } from "../../list.js";
import { previewValue, valueViewer } from "../../value.js";

const ENTITIES = { "&amp;": "&", "&lt;": "<", "&gt;": ">", "&quot;": '"', "&#x27;": "'" };
const MAPPING = "mapping";

const textOf = value => decodeText(fromBase64(value.data), true) ?? "";
const isCut = value => atob(value.data).length < value.size;

/** Returns the nodes of a fragment. The service escapes the text, so each <em> tag is a highlight. */
function highlighted(value) {
  return `${textOf(value)}${isCut(value) ? "…" : ""}`.split(/<\/?em>/).map((part, at) => {
    const text = part.replace(/&(?:amp|lt|gt|quot|#x27);/g, entity => ENTITIES[entity]);
    return at % 2 ? make("mark", {}, text) : text;
  });
}

function previewHit(hit) {
  const fields = new Map(hit.fields.map(([name, value]) => [name, [previewValue(value)]])), highlights = new Map(hit.highlights);
  for (const [name, value] of highlights) {
    const parent = name.replace(/\.keyword$/, "");
    if (parent === name || !highlights.has(parent)) fields.set(parent, highlighted(value));
  }
  return make("div", { className: "fields" },
    ...[...fields].map(([name, nodes]) => make("span", {}, make("bdi", { className: "quiet" }, name), " ", make("bdi", {}, ...nodes))),
    hit.has_more_fields ? make("span", { className: "quiet" }, "and more fields") : "");
}

/** Returns the dotted name and the type of each field and subfield of a mapping. */
function mappedFields({ properties, fields }, prefix = "") {
  return Object.entries({ ...properties, ...fields })
    .flatMap(([name, field]) => [[prefix + name, field.type ?? "object"], ...mappedFields(field, `${prefix}${name}.`)]);
}

export default function show(page) {
  const summary = make("p", { className: "summary quiet" }), warning = make("p", { className: "problem", role: "status" });
  const parts = make("div", { className: "parts" });
  const idOf = hit => JSON.stringify([hit.index, hit.id, hit.routing]);
  const list = new DataList(page, {
    label: "Hits",
    empty: "No documents match.",
    async load(part, signal) {
      if (!part.cursor) for (const each of [summary, warning, parts]) each.replaceChildren();
      const found = await page.call("search", { ...part, index: page.parameter("index"), query: page.parameter("q") }, signal);
      const { total } = found, hits = total ? `${total.relation === "eq" ? "" : "At least "}${count(total.value)} ${total.value === 1 ? "hit" : "hits"}` : "Searched";
      [summary.textContent, warning.textContent] = [`${hits} in ${found.took_ms} ms`, found.warning];
      parts.append(...Object.entries(found.parts).flatMap(([title, value]) => [make("h3", {}, title), valueViewer(value)]));
      return found.rows.length || await hasIndexes ? found : { ...found, note: 'There are no indexes. The command "orrery search load INDEX FILE" creates one.' };
    },
    columns: [["ID", hit => displayText(hit.id)], ["Index", hit => hit.index], ["Score", hit => hit.score?.toFixed(2) ?? "–"], ["Document", previewHit]],
    id: idOf,
    selection: "item",
    onSelect: () => detail.refresh(),
  });

  const close = () => make("button", { type: "button", onclick: () => list.select("") }, "Close");
  const detail = new Detail(page, "item", async (item, signal) => {
    if (item === MAPPING) return loadMapping(page.parameter("index"), signal);
    const [index, id, routing] = JSON.parse(item), source = await page.call("document", { index, id, routing }, signal);
    const details = list.rows.find(hit => idOf(hit) === item)?.details;
    return {
      title: displayText(id), facts: { Index: index }, actions: [close()],
      content: [valueViewer(source), ...details ? [make("h3", {}, "Other members of the hit"), valueViewer(details)] : []],
    };
  });

  async function loadMapping(index, signal) {
    if (!index) return { title: "Mapping", actions: [close()], content: [make("p", {}, "Select an index to see its mapping.")] };
    const mapping = await page.call("mapping", { index }, signal);
    const fields = isCut(mapping) ? [] : Object.values(JSON.parse(textOf(mapping))).flatMap(each => mappedFields(each.mappings));
    return { title: `Mapping of ${index}`, actions: [close()], content: [fields.length ? table(["Field", "Type"], fields) : "", valueViewer(mapping)] };
  }

  const filters = filterBar(page, [
    { name: "index", label: "Index", options: [...new Set(["", page.parameter("index")])].map(name => [name, name || "All indexes"]) },
    { name: "q", label: "Query string or JSON body", rows: 1, placeholder: 'title:dune AND year:<1970, or {"query": …, "aggs": …}' },
  ], async () => {
    await list.restart();  // A document's details include those of its hit.
    detail.refresh();
  }, make("button", { type: "button", onclick: () => list.select(MAPPING) }, "Mapping"));
  const { index: select, q: query } = filters.elements;
  query.onkeydown = event => {
    if (event.key !== "Enter" || (query.value.trimStart().startsWith("{") && !event.ctrlKey && !event.metaKey)) return;
    event.preventDefault();
    filters.requestSubmit();
  };

  /** Fills the selector, and resolves to whether an index may exist. The search reports errors. */
  async function loadIndexes() {
    const indexes = await page.call("indexes", {}, page.signal).catch(() => null), name = select.value;
    const labels = new Map([["", "All indexes"], [name, name || "All indexes"],
      ...(indexes ?? []).map(each => [each.index, `${each.index} (${each["docs.count"] === null ? "unavailable" : count(each["docs.count"])})`])]);
    select.replaceChildren(...[...labels].map(([value, label]) => make("option", { value, selected: value === name }, label)));
    return indexes?.length !== 0;
  }
  let hasIndexes = loadIndexes();
  filters.addEventListener("submit", () => { hasIndexes = loadIndexes(); });

  list.element.prepend(warning, summary, parts);
  page.element.append(filters, workspace(list, detail));
  query.focus();
  list.restart();
  detail.refresh();
}
