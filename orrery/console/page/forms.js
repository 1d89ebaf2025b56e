/** The filters, buttons and dialogs of the data pages.
 *
 *  A field is `{ name, label, options, ...properties of the input }`. `options` are `[value, label]` pairs of a select
 *  element, and `rows` makes a text area. A dialog also accepts `{ name, element, read }`, with an optional
 *  `control` that gets the focus if the field is the first. */

import { editProblem } from "./api.js";
import { make } from "./dom.js";
import { displayed, editableParts } from "./long_text.js";

const TYPING_MS = 250;

/** Returns the functions that read and replace the text of a text area, and the `element` that selects a part of a long text.
 *  Each text gets a new text area, which `area()` returns. Chromium's Undo would otherwise insert the earlier text into it. */
export function textInParts(area) {
  const select = make("select", { ariaLabel: "Part", onchange: () => { keep(); show(select.selectedIndex); } });
  const element = make("span", { className: "parts" }, "The value is long, so the editor shows one part at a time. All parts are saved. ", select);
  let parts, current, shown;
  function show(index) {
    current = index;
    const earlier = area;
    area = Object.assign(earlier.cloneNode(), { value: parts[index] });
    earlier.replaceWith(area);
    shown = area.value;
  }
  // A text area changes carriage returns, so an unchanged part stays as it was given.
  function keep() {
    if (area.value !== shown) parts[current] = shown = area.value;
  }
  function write(text) {
    parts = editableParts(text);
    select.replaceChildren(...parts.map((_, at) => make("option", {}, `Part ${at + 1} of ${parts.length}`)));
    element.hidden = parts.length === 1;
    show(0);
  }
  return { element, write, area: () => area, read: () => { keep(); return parts.join(""); } };
}

/** Like `createField`, but shows the initial text of a text area in parts if it is long. */
function createDialogField(definition) {
  if (!definition.rows || !definition.value) return createField(definition);
  const field = createField({ ...definition, value: "" }), text = textInParts(field.control);
  text.write(definition.value);
  return { ...field, control: text.area(), element: make("div", { className: "field" }, field.element, text.element), read: text.read };
}

function createField(definition) {
  if (definition.element) return definition;
  const { name, label, options, ...properties } = definition;
  const control = options
    ? make("select", { name }, ...options.map(([value, text]) => make("option", { value }, text)))
    : make(properties.rows ? "textarea" : "input", { name, spellcheck: false, autocomplete: "off" });
  Object.assign(control, properties);
  if (options && control.selectedIndex < 0) control.selectedIndex = 0;
  // A text area changes carriage returns and an input drops line breaks, so an unchanged text is returned as it was given.
  const shown = control.value, isText = ["text", "textarea"].includes(control.type) && typeof properties.value === "string";
  const readText = () => isText && control.value === shown ? properties.value : control.value;
  return {
    name, control, element: make("label", { className: "field" }, make("span", {}, label), control),
    read: () => control.type === "checkbox" ? control.checked : control.type === "file" ? [...control.files] : readText(),
  };
}

/** Returns a form whose fields are parameters of the page's URL. It calls `onChange` after each change. */
export function filterBar(page, definitions, onChange, ...actions) {
  const fields = definitions.map(each => createField({
    ...each, ...each.type === "checkbox" ? { checked: page.parameter(each.name) !== "" } : { value: page.parameter(each.name) },
  }));
  let timer;
  function apply() {
    clearTimeout(timer);
    if (page.signal.aborted) return;
    page.update(Object.fromEntries(fields.map(each => [each.name, each.read() || ""])), { replace: true });
    onChange();
  }
  for (const { control } of fields) control.oninput = () => { clearTimeout(timer); timer = setTimeout(apply, TYPING_MS); };
  return make("form", { className: "toolbar", role: "search", onsubmit: event => { event.preventDefault(); apply(); } },
    ...fields.map(each => each.element), make("button", {}, "Refresh"), ...actions);
}

/** Returns a button that changes data. It is disabled, with the reason, if the credentials cannot change data. */
export function changeButton(label, onclick) {
  return make("button", { type: "button", onclick, disabled: editProblem !== "", title: editProblem }, label);
}

/** Shows a form until `submit(values)` succeeds or the user cancels. Resolves to whether it has succeeded.
 *
 *  `submit` also receives a signal that aborts when the dialog closes. Unless it `isCancellable` by that signal, Cancel
 *  becomes Close while it runs. `text` explains the change. `isDestructive` marks the button, and puts the focus on Cancel. */
export function editDialog(title, verb, definitions, submit, { text = "", isDestructive = false, isCancellable = false } = {}) {
  const fields = definitions.map(createDialogField), problem = make("p", { className: "problem", role: "alert" });
  const accept = make("button", { className: isDestructive ? "confirm" : "" }, verb);
  const cancel = make("button", { type: "button", autofocus: isDestructive, onclick: () => dialog.close() }, "Cancel");
  let submitted = Promise.resolve(false);
  async function run() {
    accept.disabled = true;
    problem.textContent = "";
    if (!isCancellable) Object.assign(cancel, { textContent: "Close", title: "The change has been sent, and closing does not stop it." });
    try {
      await submit(Object.fromEntries(fields.map(each => [each.name, each.read()])), leaving.signal);
      dialog.close();
      return true;
    } catch (error) {
      problem.replaceChildren(displayed(error.message));
      if (!dialog.open) alert(`${title}\n\n${error.message}`);
      return false;
    } finally {
      accept.disabled = false;
      Object.assign(cancel, { textContent: "Cancel", title: "" });
    }
  }
  const form = make("form", { onsubmit: event => { event.preventDefault(); submitted = run(); } },
    make("h2", {}, title), text && make("p", {}, text), ...fields.map(each => each.element), problem,
    make("div", { className: "buttons" }, cancel, accept));
  const dialog = make("dialog", { className: `editor ${fields.length ? "wide" : ""}`, ariaLabel: title }, form);
  form.onbeforeinput = event => { if (accept.disabled) event.preventDefault(); };  // It would not be saved.
  let hasInput = false;
  form.oninput = () => { hasInput = true; };
  dialog.oncancel = event => {
    if (!hasInput || event.target !== dialog) return;  // A file input also sends this event.
    if (accept.disabled && !isCancellable) return;  // The change has been sent, so it cannot be discarded.
    event.preventDefault();
    hasInput = false;
    problem.textContent = `Press Escape again to ${accept.disabled ? "cancel. The change continues until then" : "discard your changes"}.`;
  };
  const leaving = new AbortController();
  addEventListener("popstate", () => dialog.close(), { signal: leaving.signal });
  document.body.append(dialog);
  dialog.showModal();
  if (!isDestructive) fields[0]?.control?.focus();
  return new Promise(done => { dialog.onclose = () => { leaving.abort(); dialog.remove(); done(submitted); }; });
}

/** Asks before a deletion or a similar change, and then runs it. Resolves to whether it has succeeded. */
export function confirmChange(verb, question, run, text = "This cannot be undone.") {
  return editDialog(question, verb, [], run, { text, isDestructive: true });
}

/** Saves a Blob as a file. Its type is replaced, so that the browser never displays it in the console's origin. */
export function saveFile(name, blob) {
  const href = URL.createObjectURL(new Blob([blob], { type: "application/octet-stream" }));
  make("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
