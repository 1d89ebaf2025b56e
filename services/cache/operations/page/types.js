/** The columns and form fields of the cache's types. */

import { displayBytes, parseBytes } from "../../bytes.js";
import { bytes, count, seconds } from "../../dom.js";
import { previewValue, valueField } from "../../value.js";

export const isCut = value => atob(value.data).length < value.size;

/** Returns a key, field or member as text. */
export const displayName = name => name.size === 0 ? "(empty)" : displayBytes(name.data) + (isCut(name) ? `… (${bytes(name.size)})` : "");

/** Returns the remaining time, followed by its seconds if it is rounded to a larger unit. */
export function formatTtl(ttlMs) {
  if (ttlMs === "") return "none";
  const rounded = seconds(ttlMs / 1000);
  return rounded.endsWith("s") ? rounded : `${rounded} (${count(ttlMs / 1000)} s)`;
}

export const pairsOf = words => words.flatMap((word, at) => at % 2 ? [] : [[word, words[at + 1]]]);

function previewEntry({ values, value_count: total }) {
  const shown = pairsOf(values).map(pair => pair.map(previewValue).join("=")).join(", ");
  return values.length < total ? `${shown}, … (${count(total / 2)} fields)` : shown;
}

function parseFields(text) {
  return text.split("\n").filter(Boolean).map(line => {
    const at = line.indexOf("=");
    if (at < 0) throw new Error("Each line must have the form field=value.");
    return [parseBytes(line.slice(0, at)), parseBytes(line.slice(at + 1))];
  });
}

const name = row => displayName(row.name), value = row => previewValue(row.values[0]);
const memberField = old => valueField(old?.name.data, { name: "member", label: "Member" });

/** `fields(old)` returns the form for a new or an existing element, and `content` converts its values for a call. */
export const TYPES = {
  string: { label: "String", fields: () => [valueField()], content: ({ value }) => ({ value }) },
  list: {
    label: "List", noun: "element", columns: [["Index", name], ["Value", value]],
    fields: old => [valueField(old?.values[0].data), ...old ? [] : [{ name: "at_head", label: "Insert at the head", type: "checkbox" }]],
    content: ({ value, at_head }) => ({ value, at_head }),
  },
  hash: {
    label: "Hash", noun: "field", columns: [["Field", name], ["Value", value]],
    fields: old => [...old ? [] : [{ name: "field", label: "Field" }], valueField(old?.values[0].data)],
    content: ({ field = "", value }) => ({ name: parseBytes(field), value }),
  },
  set: {
    label: "Set", noun: "member", columns: [["Member", name]],
    fields: old => [memberField(old)], content: ({ member }) => ({ name: member }),
  },
  zset: {
    label: "Sorted set", noun: "member", columns: [["Member", name], ["Score", value]],
    fields: old => [{ name: "score", label: "Score", required: true, value: old ? atob(old.values[0].data) : "0" }, memberField(old)],
    content: ({ member, score }) => ({ name: member, score }),
  },
  stream: {
    label: "Stream", noun: "entry", columns: [["ID", name], ["Fields", previewEntry]],
    fields: () => [{ name: "fields", label: "Fields, as field=value on each line", rows: 6, required: true }],
    content: ({ fields }) => ({ fields: parseFields(fields) }),
  },
};
