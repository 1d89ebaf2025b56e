/** Lists, searches and edits the cache's keys. */

import { parseBytes } from "../../bytes.js";
import { Detail } from "../../detail.js";
import { bytes, count, make, seconds } from "../../dom.js";
import { changeButton, confirmChange, editDialog, filterBar } from "../../forms.js";
import { DataList, workspace } from "../../list.js";
import { editValueButton, valueViewer } from "../../value.js";
import { collectionView } from "./elements.js";
import { displayName, formatTtl, TYPES } from "./types.js";

const TYPE_OPTIONS = Object.entries(TYPES).map(([type, { label }]) => [type, label]);
const TTL_FIELD = { name: "ttl", label: "TTL in seconds (empty for none)", type: "number", min: 1 };

const parseTtl = text => text === "" ? null : Number(text);
const formatLength = ({ type, length }) => type === "string" ? bytes(length) : `${count(length)} ${length === 1 ? "element" : "elements"}`;

export default function show(page) {
  const database = () => Number(page.parameter("database"));
  // A dialog keeps the database that it names, because the filter is applied with a delay.
  const callIn = number => (name, parameters, signal) => page.call(name, { database: number, ...parameters }, signal);
  const list = new DataList(page, {
    label: "Keys",
    empty: "There are no keys. Create one with New key, or with `redis-cli -u $REDIS_URL set greeting hello`.",
    load: (part, signal) =>
      callIn(database())("list", { ...part, pattern: parseBytes(page.parameter("pattern")), type: page.parameter("type") }, signal),
    columns: [["Key", row => displayName(row.name)], ["Type", row => TYPES[row.type].label], ["Size", formatLength],
      ["TTL", row => row.ttl_ms && seconds(row.ttl_ms / 1000)]],
    id: row => row.id,
    selection: "key",
    onSelect() {
      page.update({ element: "", contains: "" }, { replace: true });
      detail.refresh();
    },
  });

  const databases = make("p", { className: "quiet databases" });
  async function showDatabases() {
    const found = await page.call("databases", {}, page.signal).catch(() => []);  // The list reports the error.
    databases.replaceChildren(...found.map(([number, keys]) =>
      make("a", { href: page.url("keys", { database: number || "" }), ariaCurrent: number === database() },
        `Database ${number}: ${count(keys)} ${keys === 1 ? "key" : "keys"}`)));
  }

  /** `isLast` means that the selected key no longer exists. */
  function refresh({ isLast = false } = {}) {
    if (isLast) list.select(""); else detail.refresh();
    list.refresh();
    showDatabases();
  }

  const detail = new Detail(page, "key", async (id, signal) => {
    const number = database(), call = callIn(number);
    const key = await call("get", { key: id }, signal), name = displayName(key.name);
    const setTtl = changeButton("Set TTL", async () => {
      const field = { ...TTL_FIELD, value: key.ttl_ms && Math.ceil(key.ttl_ms / 1000) };
      // The field has the TTL of the time when the key was loaded, so writing it back would postpone the expiry.
      const saveTtl = ({ ttl }) => ttl !== String(field.value) && call("set_ttl", { key: id, ttl_s: parseTtl(ttl) });
      if (await editDialog(`TTL of ${name}`, "Save", [field], saveTtl)) refresh();
    });
    const remove = changeButton("Delete key", async () => {
      const question = `Delete the key ${name} from database ${number}?`;
      if (await confirmChange("Delete", question, () => call("delete", { key: id }))) refresh({ isLast: true });
    });
    const save = value => call("set_string", { key: id, version: key.version, value });
    return {
      title: name,
      facts: { Type: TYPES[key.type].label, Size: formatLength(key), TTL: formatTtl(key.ttl_ms) },
      actions: [...key.value ? [editValueButton(name, key.value, save, refresh)] : [], setTtl, remove],
      content: key.value ? [valueViewer(key.value)] : collectionView(page, call, key, refresh),
    };
  });

  const create = changeButton("New key", async () => {
    const call = callIn(database());
    let chosen;
    const first = [{ name: "key", label: "Key", required: true }, { name: "type", label: "Type", options: TYPE_OPTIONS }, TTL_FIELD];
    if (!await editDialog(`New key in database ${database()}`, "Continue", first, values => { chosen = values; })) return;
    const { key, type, ttl } = chosen, { label, fields, content } = TYPES[type];
    editDialog(`New ${label.toLowerCase()} ${key}`, "Create", fields(), async values => {
      list.select(await call("create", { name: parseBytes(key), type, ttl_s: parseTtl(ttl), content: content(values) }));
      list.refresh();
      showDatabases();
    });
  });

  let shownDatabase = database();
  const filters = filterBar(page, [
    { name: "database", label: "Database", type: "number", min: 0, placeholder: "0" },
    { name: "pattern", label: "Pattern", placeholder: "user:*" },
    { name: "type", label: "Type", options: [["", "All"], ...TYPE_OPTIONS] },
  ], () => {
    if (shownDatabase !== database()) list.select(""); else detail.refresh();
    shownDatabase = database();
    list.restart();
    showDatabases();
  }, create);
  page.element.append(filters, databases, workspace(list, detail));
  list.restart();
  detail.refresh();
  showDatabases();
}
