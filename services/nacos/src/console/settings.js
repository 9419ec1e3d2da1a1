// The forms for the settings of a service, and for the weight and the metadata of an instance.

import { send } from "./api.js";
import { draftForm, trouble } from "./conflict.js";
import { h } from "./dom.js";
import { discard, Draft } from "./drafts.js";
import { t } from "./language.js";

/**
 * @typedef {Record<string, string>} Texts
 * @typedef {{ metadata: Texts, fingerprint: string }} Item
 */

const EXAMPLE = '{"version": "2"}';

const asText = (/** @type {Item} */ item) => JSON.stringify(item.metadata, null, 2);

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
 * A form with metadata, and the button that opens it. The button closes only an untouched form.
 * @param {Draft} draft
 * @param {(values: Texts) => Promise<unknown>} save
 * @param {{ label: string, subject?: string, fields?: unknown }} parts `subject` is for screen
 *   readers, and `fields` come before the metadata
 */
function editor(draft, save, { label, subject, fields }) {
  const onclick = () => (draft.exists ? draft.isEdited || discard(draft.name) : draft.pin("metadata"));
  const rows = Math.min(draft.bases.metadata.split("\n").length + 2, 16);
  const text = h("textarea", { ...draft.input("metadata"), rows, spellcheck: "false", focus: !fields });
  const run = async (/** @type {Texts} */ values) => save({ ...values, metadata: checked(values.metadata) });
  return {
    opener: h("button", { onclick, "aria-expanded": String(draft.exists), "aria-label": subject && `${label} ${subject}` }, label),
    form: draft.exists && [draftForm(draft, run, "fields settings", fields, h("label", { class: "wide" }, t`Metadata, as JSON`, text)), trouble(draft)],
  };
}

/**
 * @param {string} place of the service's drafts
 * @param {Texts} service the parameters that name it
 * @param {Item & { protectThreshold: number, selector: { expression?: string } }} found
 */
export function serviceEditor(place, service, found) {
  const saved = { protectThreshold: String(found.protectThreshold), expression: found.selector.expression ?? "", metadata: asText(found) };
  const draft = new Draft(`${place}${t`Settings`}`, saved);
  const save = (/** @type {Texts} */ { expression, ...values }) => {
    const selector = JSON.stringify(expression.trim() ? { type: "label", expression } : { type: "none" });
    return send("PUT", "ns/service", { ...service, ...values, selector, seen: found.fingerprint });
  };
  const threshold = { type: "number", min: 0, max: 1, step: "any", required: true, focus: true };
  const fields = [
    h("label", null, t`Protect threshold, from 0 to 1`, h("input", { ...threshold, ...draft.input("protectThreshold") })),
    h("label", null, t`Selector (stored, not applied)`, h("input", { ...draft.input("expression"), spellcheck: "false" })),
  ];
  return editor(draft, save, { label: t`Settings`, fields });
}

/**
 * @param {string} place of the service's drafts
 * @param {Item & { ip: string, port: number, clusterName: string, ephemeral: boolean, weight: number }} instance
 * @param {(changes: Texts) => Promise<unknown>} patch
 */
export function instanceEditors(place, instance, patch) {
  const subject = `${instance.ip}:${instance.port}`;
  const name = `${subject} ${instance.clusterName}${instance.ephemeral ? "" : ` ${t`persistent`}`}`;
  const weight = new Draft(`${place}${t`Weight`} ${name}`, { weight: String(instance.weight) });
  const metadata = new Draft(`${place}${t`Metadata`} ${name}`, { metadata: asText(instance) });
  const field = { type: "number", min: 0, max: 10_000, step: "any", required: true, "aria-label": t`Weight of ${instance.ip}:${instance.port}` };
  const { opener, form } = editor(metadata, patch, { label: t`Metadata`, subject });
  return {
    controls: [draftForm(weight, patch, "weight", h("label", null, t`Weight`, h("input", { ...field, ...weight.input("weight") }))), opener],
    forms: [trouble(weight), form],
  };
}
