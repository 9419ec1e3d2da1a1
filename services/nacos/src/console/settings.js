// The forms for the settings of a service and the metadata of an instance. One of them is open at a
// time.

import { send } from "./api.js";
import { forget, form, isUnderWay } from "./changes.js";
import { h } from "./dom.js";
import { t } from "./language.js";
import { adjust } from "./parts.js";

/**
 * @typedef {Record<string, string>} Texts
 * @typedef {{ metadata: Texts, protectThreshold?: number, selector?: { expression?: string } }} Values
 * @typedef {{ key: string, values: Values }} Open
 */

const EXAMPLE = '{"version": "2"}';

/** The open form, with the values that it began with: a refresh must not replace what is typed. @type {Open | null} */
let open = null;

/** @param {Open | null} next */
function show(next) {
  if (open) forget(`edit ${open.key}`);
  open = next;
  adjust({});
}

// Only a step to another address closes the form. The events of `adjust` have no addresses.
addEventListener("hashchange", (event) => event.newURL !== event.oldURL && show(null));

/**
 * The button that opens and closes a form.
 * @param {string} key
 * @param {Values} values
 * @param {string} label
 * @param {string} [subject] for screen readers, if the page has several such buttons
 */
export function opener(key, values, label, subject) {
  const isOpen = open?.key === key;
  const onclick = () => show(isOpen ? null : { key, values });
  return h("button", { onclick, "aria-expanded": String(isOpen), "aria-label": subject && `${label} ${subject}` }, label);
}

/**
 * Checks typed metadata, and returns it as the server takes it.
 * @param {string} text
 */
function checked(text) {
  let value;
  try {
    value = JSON.parse(text.trim() || "{}");
  } catch {
    // The example says more than the browser's message.
  }
  // A number would not keep its spelling: 1.10 becomes 1.1.
  if (!(value instanceof Object) || Array.isArray(value) || Object.values(value).some((one) => typeof one !== "string")) {
    throw new Error(t`Write the metadata as JSON with each value in quotes, like ${EXAMPLE}.`);
  }
  return JSON.stringify(value);
}

/**
 * @param {string} key
 * @param {(given: Texts) => Promise<unknown>} save
 * @param {(values: Values) => unknown} [fields] those before the metadata
 */
function editor(key, save, fields) {
  if (open?.key !== key) return null;
  const run = async (/** @type {Texts} */ given) => {
    await save({ ...given, metadata: checked(given.metadata) });
    if (open?.key === key) open = null;
  };
  const value = JSON.stringify(open.values.metadata, null, 2);
  const rows = Math.min(value.split("\n").length + 2, 16);
  return form(
    `edit ${key}`,
    run,
    { class: "fields settings" },
    fields?.(open.values),
    h("label", { class: "wide" }, t`Metadata, as JSON`, h("textarea", { name: "metadata", value, rows, spellcheck: "false", focus: !fields })),
    h(
      "div",
      { class: "wide actions" },
      h("button", { class: "primary", disabled: isUnderWay(`edit ${key}`) }, t`Save`),
      h("button", { type: "button", onclick: () => show(null) }, t`Cancel`),
    ),
  );
}

/**
 * @param {string} key
 * @param {Record<string, unknown>} instance the parameters that name it
 */
export const instanceEditor = (key, instance) => editor(key, (given) => send("PATCH", "ns/instance", { ...instance, ...given }));

/**
 * @param {string} key
 * @param {Texts} service the parameters that name it
 */
export function serviceEditor(key, service) {
  const save = (/** @type {Texts} */ { expression, ...given }) => {
    const selector = JSON.stringify(expression.trim() ? { type: "label", expression } : { type: "none" });
    return send("PUT", "ns/service", { ...service, ...given, selector });
  };
  const threshold = { name: "protectThreshold", type: "number", min: 0, max: 1, step: "any", required: true, focus: true };
  return editor(key, save, ({ protectThreshold, selector }) => [
    h("label", null, t`Protect threshold, from 0 to 1`, h("input", { ...threshold, value: String(protectThreshold) })),
    h("label", null, t`Selector (stored, not applied)`, h("input", { name: "expression", value: selector?.expression ?? "", spellcheck: "false" })),
  ]);
}
