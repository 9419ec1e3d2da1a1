// The views of a draft (`drafts.js`): its differences, its conflict, and the form that saves it.

import { change, problem } from "./changes.js";
import { compare, count, counted, view } from "./diff.js";
import { h } from "./dom.js";
import { discard, undrawn } from "./drafts.js";
import { t } from "./language.js";
import { careful } from "./parts.js";

/**
 * @typedef {import("./drafts.js").Draft} Draft
 * @typedef {import("./drafts.js").Values} Values
 */

/**
 * The fields that are compared on one line. The others are compared line by line.
 * @type {Values}
 */
const LABELS = {
  type: t`Type`,
  desc: t`Description`,
  appName: t`Application`,
  config_tags: t`Tags`,
  name: t`Name`,
  description: t`Description`,
  weight: t`Weight`,
  protectThreshold: t`Protect threshold`,
  expression: t`Selector`,
};

/**
 * @param {string} title
 * @param {Values} before
 * @param {Values} after
 */
export function differences(title, before, after) {
  const fields = Object.keys(before).filter((field) => before[field] !== after[field]);
  const texts = fields.filter((field) => !LABELS[field]).map((field) => compare(before[field], after[field]));
  const line = (/** @type {string} */ field) => `${LABELS[field]}: ${before[field] || t`none`} → ${after[field] || t`none`}`;
  return [
    h("p", { class: "compared" }, h("b", null, title), " ", texts.map(count).map(counted)),
    fields.filter((field) => LABELS[field]).map((field) => h("p", { class: "compared" }, line(field))),
    texts.map(view),
  ];
}

export const conflictText = () => t`Somebody else has changed this in the meantime. Your version is not saved.`;

/** @param {Draft} draft */
export const theirChange = (draft) => differences(t`Their change`, draft.bases, draft.saved);

/** @param {Draft} draft */
export const bothVersions = (draft) => [theirChange(draft), differences(t`From their version to yours`, draft.saved, draft.values)];

/**
 * The button that saves a draft despite its conflict. It asks again if there is a third version.
 * @param {Draft} draft
 * @param {() => void} save
 */
export const replacer = (draft, save) => careful(`replace ${draft.name} ${JSON.stringify(draft.saved)}`, t`Replace their version`, t`Replace it now?`, save);

/**
 * @param {Draft} draft
 * @param {(values: Values) => Promise<unknown>} send
 * @param {string} className
 * @param {...unknown} fields
 */
export function draftForm(draft, send, className, ...fields) {
  const { name, values } = draft;
  const settle = () => draft.settle(values);
  const save = () => change(name, () => send(values), settle);
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    if (!draft.hasConflict) save();
  };
  return h(
    "form",
    { key: name, class: className, onsubmit: submit },
    fields,
    h(
      "div",
      { key: "actions", class: draft.exists ? "wide actions" : "wide actions idle" },
      draft.hasConflict ? replacer(draft, save) : h("button", { key: "save", class: "primary", disabled: draft.isUnderWay }, t`Save`),
      draft.exists && h("button", { key: "cancel", type: "button", disabled: draft.isUnderWay, onclick: () => discard(name) }, t`Cancel`),
      draft.isEdited && h("span", { class: "state some unsaved", role: "status" }, t`Not saved`),
    ),
  );
}

/**
 * The conflict of a form, or else the failure of its change.
 * @param {Draft} draft
 */
export function trouble(draft) {
  if (!draft.hasConflict) return problem(draft.name);
  const notice = h("p", { class: "notice", role: "alert" }, conflictText());
  return h("div", { key: `conflict ${draft.name}`, class: "conflict" }, notice, problem(draft.name, true), bothVersions(draft));
}

/**
 * The drafts of a place whose forms are not there, so that they can still be copied.
 * @param {string} place
 */
export function leftOver(place) {
  return undrawn(place).map(({ name, values }) => {
    const value = Object.values(values).join("\n");
    const field = h("textarea", { readonly: true, value, rows: Math.min(value.split("\n").length + 1, 16) });
    return h(
      "div",
      { key: `left ${name}`, class: "fields settings" },
      h("label", { class: "wide" }, `${t`Not saved`} ${name.slice(place.length)}`, field),
      h("button", { onclick: () => discard(name) }, t`Discard`),
    );
  });
}
