// DOM helpers: elements, tables, charts and forms. Independent of the API.

export const main = document.querySelector("#main");
const notice = document.querySelector("#notice");

/** Creates a DOM element. Strings in `children` are inserted as plain text, never as HTML. */
export function el(name, attributes = {}, ...children) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on")) element.addEventListener(key.slice(2), value);
    else if (value !== undefined && value !== false) element.setAttribute(key, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== undefined && child !== null));
  return element;
}

/**
 * Sets the content of the element `target` to `children`. Existing elements are reused where possible, so the page does not jump, and keyboard focus
 * and typed text are kept.
 */
export function render(target, ...children) {
  patch(target, el(target.nodeName, {}, children), true);
}

function patch(now, next, keepsAttributes) {
  const isSame = now.nodeName === next.nodeName && now.nodeType === Node.ELEMENT_NODE;
  // Each event of a machine has its own HTML form. Do not reuse a form for a different event, because the form would keep the typed values.
  if (!isSame || (!keepsAttributes && now.dataset.event !== next.dataset.event)) {
    if (!now.isEqualNode(next)) now.replaceWith(next);
    return;
  }
  if (!keepsAttributes) {
    for (const name of now.getAttributeNames()) if (!next.hasAttribute(name)) now.removeAttribute(name);
    for (const name of next.getAttributeNames()) {
      if (now.getAttribute(name) !== next.getAttribute(name)) now.setAttribute(name, next.getAttribute(name));
    }
  }
  const [old, fresh] = [[...now.childNodes], [...next.childNodes]];
  fresh.forEach((child, index) => (old[index] ? patch(old[index], child) : now.append(child)));
  old.slice(fresh.length).forEach((child) => child.remove());
}

/** Shows a message above the view, or removes it. */
export function showError(text = "") {
  notice.hidden = !text;
  if (notice.textContent !== text) notice.textContent = text;
}

export const encode = encodeURIComponent;
export const number = (value) => Number(value).toLocaleString("en");
export const milliseconds = (us) => (us === undefined ? "" : `${(us / 1000).toFixed(us < 10_000 ? 1 : 0)} ms`);
export const time = (ms) => new Date(ms).toLocaleTimeString([], { hour12: false });
export const dateTime = (ms) => `${new Date(ms).toLocaleDateString("sv")} ${time(ms)}`;
export function since(ms) {
  const s = Math.max(0, Math.round((Date.now() - ms) / 1000));
  if (s < 90) return `${s} s`;
  if (s < 5400) return `${Math.round(s / 60)} min`;
  return s < 129600 ? `${Math.round(s / 3600)} h` : `${Math.round(s / 86400)} days`;
}

export const machineLink = (name) => el("a", { href: `#/machine/${encode(name)}` }, name);
export const instanceLink = (machine, id) => el("a", { href: `#/instance/${encode(machine)}/${encode(id)}` }, breakable(`${machine}/${id}`));
/** Lets the browser wrap a long text without spaces: a line break is allowed after every 16 characters. */
export const breakable = (text) => text.match(/.{1,16}/gsu).flatMap((part) => [el("wbr"), part]).slice(1);
export const section = (title, ...children) => el("section", {}, el("h2", {}, title), children);

/**
 * Builds an HTML table. A `#` at the start of a column name marks the column as numeric. If there are no rows, the function returns a paragraph with
 * the text `empty` instead.
 */
export function table(columns, rows, empty) {
  if (!rows.length) return el("p", { class: "hint" }, empty);
  const kind = (index) => (columns[index].startsWith("#") ? "number" : undefined);
  const head = columns.map((name, index) => el("th", { scope: "col", class: kind(index) }, name.replace("#", "")));
  const cells = (row) => row.map((cell, index) => el("td", { class: kind(index) }, cell ?? ""));
  const body = rows.map((row) => el("tr", {}, cells(row)));
  return el("div", { class: "scroll", tabindex: 0 }, el("table", {}, el("thead", {}, el("tr", {}, head)), el("tbody", {}, body)));
}

/** Builds a two-column HTML table from `[name, value]` pairs. */
export function propertyTable(rows) {
  const row = ([name, value]) => el("tr", {}, el("th", { scope: "row" }, name), el("td", {}, value));
  return el("table", {}, el("tbody", {}, rows.map(row)));
}

/** Draws a line chart of `values` (up to 60 samples, about one per second), with `label` as its caption. Screen readers read only the caption. */
export function chart(values, label) {
  const picture = el("div", { class: "chart" });
  const top = Math.max(...values, 0) || 1;
  const points = values.map((value, index) => `${((60 - values.length + index) * 100) / 59},${30 - (value * 28) / top}`);
  picture.innerHTML = `<svg viewBox="0 0 100 32" preserveAspectRatio="none" aria-hidden="true"><polyline points="${points.join(" ")}"/></svg>`;
  return [el("p", { class: "soft" }, label), picture];
}

/** Builds an HTML form control for each declared field of an instance's context or an event's payload. */
export function inputs(fields) {
  const text = (value) => (typeof value === "object" ? JSON.stringify(value) : String(value));
  return Object.entries(fields ?? {}).map(([name, field]) => {
    const required = !field.optional && field.default === undefined && !field.defaultExpr;
    const placeholder = field.default !== undefined ? text(field.default) : required ? undefined : "optional";
    if (field.type === "bool" || field.type === "enum") {
      const choices = [...(required ? [] : [""]), ...(field.values ?? ["true", "false"])].map((value) => el("option", { value }, value || placeholder));
      return el("label", {}, name, el("select", { name }, choices));
    }
    if (field.type === "list") return el("label", {}, `${name} (one per line)`, el("textarea", { name, placeholder, rows: 2 }));
    if (JSON_TYPES.includes(field.type)) return el("label", {}, `${name} (JSON)`, el("textarea", { name, required, placeholder, rows: 2 }));
    return el("label", {}, name, el("input", { name, required, placeholder, size: 18, inputmode: field.type === "int" ? "numeric" : undefined }));
  });
}

/** The types of fields whose values are entered as JSON. */
const JSON_TYPES = ["json", "map", "object"];

/** Parses JSON without rounding its numbers, if the browser can. */
const parseJson = (text) => JSON.parse(text, (_, value, context) => (typeof value === "number" && JSON.rawJSON ? JSON.rawJSON(context.source) : value));

/** Parses a 64-bit integer without rounding. */
function parseInteger(text) {
  if (!/^-?\d+$/.test(text)) throw new Error(`"${text}" is not an integer.`);
  if (Number.isSafeInteger(Number(text))) return Number(text);
  if (!JSON.rawJSON) throw new Error(`This browser cannot send ${text}: it has too many digits.`);
  return JSON.rawJSON(text);
}

/** Reads the input elements of `form` that are named in `fields`, and returns their values as an object. Empty inputs are left out. */
export function values(form, fields) {
  const scalars = { int: parseInteger, bool: (text) => text === "true", double: parseJson, list: parseJson };
  const reader = (type) => scalars[type] ?? (JSON_TYPES.includes(type) ? parseJson : String);
  const entries = Object.entries(fields ?? {}).map(([name, field]) => {
    const { value } = form.querySelector(`[name="${CSS.escape(name)}"]`);
    if (value === "") return [name, undefined];
    if (field.type !== "list") return [name, reader(field.type)(value)];
    return [name, value.split("\n").filter(Boolean).map(reader(field.items.type ?? field.items))];
  });
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
}
