/** Lists, searches and edits the elements of a collection, inside the detail view of its key. */

import { parseBytes } from "../../bytes.js";
import { Detail } from "../../detail.js";
import { count, make } from "../../dom.js";
import { changeButton, confirmChange, editDialog, filterBar } from "../../forms.js";
import { DataList } from "../../list.js";
import { previewValue, valueViewer } from "../../value.js";
import { displayName, formatTtl, isCut, pairsOf, TYPES } from "./types.js";

const TITLE_CHARACTERS_MAX = 80;

const shortened = ({ data, size }) => previewValue({ data: btoa(atob(data).slice(0, TITLE_CHARACTERS_MAX)), size });

function viewers(type, { name, values, value_count: total }) {
  if (type !== "stream") return [valueViewer(type === "set" || type === "zset" ? name : values[0])];
  const fields = pairsOf(values).flatMap(([field, value]) => [make("h3", {}, make("bdi", {}, displayName(field))), valueViewer(value)]);
  if (values.length === total) return fields;
  return [make("p", { className: "problem" }, `Only the first ${count(values.length / 2)} of ${count(total / 2)} fields are shown.`), ...fields];
}

/** Returns the elements that show the collection `key`. `onChange` reloads the key. */
export function collectionView(page, call, key, onChange) {
  const { type } = key, { noun, columns, fields, content } = TYPES[type], target = { key: key.id, type };
  const elementId = row => type === "list" ? `${row.id}:${row.version}` : row.id;  // An index alone can come to name another element.
  const list = new DataList(page, {
    label: "Elements",
    empty: "There are no elements.",
    load: (part, signal) => call("list_elements", { ...part, ...target, contains: parseBytes(page.parameter("contains")) }, signal),
    columns,
    id: !page.isReader && elementId,
    selection: "element",
    onSelect: () => detail.refresh().then(() => detail.element.scrollIntoView({ block: "nearest" })),
  });

  const detail = new Detail(page, "element", async (selected, signal) => {
    const [id, version] = type === "list" ? selected.split(":") : [selected];
    const element = await call("get_element", { ...target, element: id }, signal);
    if (version && version !== element.version) throw new Error("The list has changed. Refresh it, and select the element again.");
    const name = element.name.size > TITLE_CHARACTERS_MAX ? shortened(element.name) : displayName(element.name);
    async function change(changed) {
      const next = await call("change_element", { ...target, element: id, version: element.version, content: changed });
      if (!page.signal.aborted) page.update({ element: type === "list" ? "" : next }, { replace: true });
      onChange({ isLast: changed === null && key.length === 1 && type !== "stream" });
    }
    const edit = changeButton(`Edit ${noun}`, () => editDialog(`Edit the ${noun} ${name}`, "Save", fields(element), values => change(content(values))));
    if ([element.name, ...element.values].some(isCut)) Object.assign(edit, { disabled: true, title: "The value is too large to edit here." });
    const warning = type === "list" ? `Its value is ${shortened(element.values[0])}\n\nThis cannot be undone.` : undefined;
    const remove = changeButton(`Delete ${noun}`, () =>
      confirmChange("Delete", `Delete the ${noun} ${name} of ${displayName(key.name)}?`, () => change(null), warning));
    return {
      title: name,
      facts: type === "zset" ? { Score: atob(element.values[0].data) } : element.ttl_ms ? { TTL: formatTtl(element.ttl_ms) } : {},
      actions: [...type === "stream" ? [] : [edit], remove, make("button", { type: "button", onclick: () => list.select("") }, "Close")],
      content: viewers(type, element),
    };
  });

  const add = changeButton(`Add ${noun}`, async () => {
    const title = `New ${noun} of ${displayName(key.name)}`;
    if (await editDialog(title, "Add", fields(), values => call("add_element", { ...target, content: content(values) }))) onChange();
  });
  list.restart();
  detail.refresh();
  const filters = filterBar(page, [{ name: "contains", label: "Element contains" }], () => { list.restart(); detail.refresh(); }, add);
  return page.isReader ? [list.element] : [detail.element, filters, list.element];
}
