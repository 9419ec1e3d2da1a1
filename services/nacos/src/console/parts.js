// What several views show in the same way, and the address of what is shown.

import { h } from "./dom.js";
import { LANGUAGE, t } from "./language.js";

/** How many lines of a list are shown at first, and more on each click. */
const PAGE = 100;

/** `#/configurations/orders.yaml?group=…`: the view, the opened item, and the rest. */
export function route(href = location.hash) {
  const [path, query] = href.replace(/^#\/?/, "").split("?");
  const [view, item] = path.split("/").map(decoded);
  const parameters = new URLSearchParams(query);
  return { view: view || "services", item: item || null, get: (name) => parameters.get(name) ?? "", parameters };
}

/** A typed address may have a `%` that encodes nothing. */
function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** The address of another item with other parameters. Those that are `null` are left out, and others stay. */
export function address(view, item, changes = {}) {
  const parameters = new URLSearchParams(route().parameters);
  for (const [name, value] of Object.entries(changes)) {
    if (value == null || value === "") parameters.delete(name);
    else parameters.set(name, value);
  }
  const query = parameters.size > 0 ? `?${parameters}` : "";
  return `#/${view}${item ? `/${encodeURIComponent(item)}` : ""}${query}`;
}

/** Changes parameters of what is shown, without a new place in the browser's history. */
export function adjust(changes) {
  const { view, item } = route();
  const next = address(view, item, changes);
  if (next !== location.hash) history.replaceState(history.state, "", next);
  dispatchEvent(new HashChangeEvent("hashchange"));
}

export const limit = (shown) => Number(shown.get("limit")) || PAGE;

/** Below a list that has more lines than it shows. */
export function more(count, shown) {
  const rest = count - limit(shown);
  if (rest <= 0) return null;
  return h("button", { class: "more", onclick: () => adjust({ limit: limit(shown) + PAGE }) }, t`Show more (${rest} left)`);
}

let typed;

/** A field whose text becomes the parameter `name` shortly after the last key. */
export function search(shown, name, label) {
  const apply = (field) => {
    clearTimeout(typed);
    typed = setTimeout(() => adjust({ [name]: field.value, limit: null }), 150);
  };
  return h("input", {
    type: "search",
    class: "search",
    "aria-label": label,
    placeholder: label,
    title: t`Press / to search`,
    value: shown.get(name),
    autocomplete: "off",
    spellcheck: "false",
    oninput: (event) => apply(event.target),
  });
}

export function failure(error) {
  return error && h("p", { class: "failure", role: "alert" }, error.message);
}

/** What is shown while there is no data. */
export function pending(source) {
  return failure(source.failure) ?? h("p", { class: "quiet pad wait" }, t`Loading…`);
}

export function notFound(text) {
  return h("p", { class: "quiet pad" }, text);
}

let asking = null;

/** A button that asks once more before it does something that cannot be undone. */
export function careful(key, label, question, run) {
  const ask = () => {
    const isSure = asking === key;
    asking = isSure ? null : key;
    adjust({});
    if (isSure) run();
  };
  const calm = () => {
    if (asking !== key) return;
    asking = null;
    // The button may lose the focus because the page is being drawn.
    queueMicrotask(() => adjust({}));
  };
  return h(
    "button",
    { key, type: "button", class: asking === key ? "danger sure" : "danger", onclick: ask, onblur: calm },
    asking === key ? question : label,
  );
}

const FULL = new Intl.DateTimeFormat(LANGUAGE, { dateStyle: "medium", timeStyle: "medium" });
const UNITS = [
  [t`d`, 86_400],
  [t`h`, 3600],
  [t`min`, 60],
  [t`s`, 1],
];

/** `3 min`, rounded down. */
export function duration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const [unit, length] = UNITS.find(([, length]) => seconds >= length) ?? UNITS.at(-1);
  return `${Math.floor(seconds / length)} ${unit}`;
}

export function ago(time) {
  const date = new Date(time);
  const past = Date.now() - date;
  const text = past < 5000 ? t`just now` : t`${duration(past)} ago`;
  return h("time", { datetime: date.toISOString(), title: FULL.format(date) }, text);
}

export const number = (value) => value.toLocaleString("en");

export function bytes(count) {
  if (count < 1000) return `${count} B`;
  const [value, unit] = count < 1e6 ? [count / 1e3, "kB"] : count < 1e9 ? [count / 1e6, "MB"] : [count / 1e9, "GB"];
  return `${value.toFixed(value < 10 ? 1 : 0)} ${unit}`;
}

/** Names with their values. */
export function facts(list) {
  const shown = list.filter(([, value]) => value != null && value !== "" && value !== false);
  return h(
    "dl",
    { class: "facts" },
    shown.map(([name, value]) => h("div", { key: name }, h("dt", null, name), h("dd", null, value))),
  );
}

export function metadata(values) {
  return Object.entries(values).map(([name, value]) =>
    h("span", { class: "chip", title: `${name}=${value}` }, h("b", null, name), " ", value),
  );
}
