// The editor of a configuration. Changes stay here until they are published, also while something else is shown.

import { described, fingerprint, read, replacing, send } from "./api.js";
import { publishBeta } from "./beta.js";
import { change, problem } from "./changes.js";
import { field as contentField, mistake, syntaxOf } from "./code.js";
import { bothVersions, conflictText, differences, replacer, theirChange } from "./conflict.js";
import { h } from "./dom.js";
import { discard, Draft, notesOf } from "./drafts.js";
import { t } from "./language.js";
import { address, adjust, careful, route } from "./parts.js";

const KINDS = ["text", "yaml", "json", "properties", "xml", "html", "toml"];

/** The type that the end of a name stands for. */
export function kindOf(dataId) {
  const end = dataId.split(".").at(-1).toLowerCase().replace(/^yml$/, "yaml");
  return KINDS.includes(end) ? end : "text";
}

/** The parameters of a publication, with their names in a detailed answer. */
const FIELDS = { content: "content", type: "type", desc: "desc", appName: "appName", config_tags: "configTags" };

const nameOf = ({ dataId, group, tenant }) => JSON.stringify([tenant, group, dataId]);

export const hasDraft = (key) => notesOf(nameOf(key)) !== undefined;

function valuesOf(current) {
  const values = Object.entries(FIELDS).map(([name, from]) => [name, current?.[from] ?? ""]);
  const result = Object.fromEntries(values);
  if (!KINDS.includes(result.type)) result.type = "text";
  return result;
}

/** The editor for a configuration that does not exist yet. */
export function creator(tenant) {
  const name = `new ${tenant}`;
  const notes = notesOf(name) ?? {};
  // The type follows the name until one is chosen.
  const draft = new Draft(name, { ...valuesOf(null), type: "", dataId: "", group: "DEFAULT_GROUP" });
  const { dataId, group, ...values } = { ...draft.values, type: draft.values.type || kindOf(draft.values.dataId) };
  const key = { dataId, group, tenant };
  const create = async () => {
    if ((await send("POST", "cs/configs", { ...key, type: values.type, content: values.content, ...draft.edits, createOnly: true })) === "true") return;
    notes.existing = await read("cs/configs", { ...key, show: "all" }).catch(() => null);
    throw new Error(t`${dataId} exists already in the group ${group}, and was not changed. Choose another name, or open it from the list.`);
  };
  const open = () => {
    draft.settle({ dataId, group, ...values }, { name: nameOf(key) });
    if (route().view === "configurations" && route().get("new")) location.hash = address("configurations", dataId, { group, new: null });
  };
  const publish = () => draft.exists && change(name, create, open);
  const syntax = syntaxOf(values);
  const existing = notes.existing && nameOf(notes.existing) === nameOf(key) && notes.existing;
  return frame(
    publish,
    names(draft),
    fields(values, (field, value) => draft.set(field, value)),
    contentField(values.content, syntax, (content) => draft.set("content", content)),
    existing && h("div", { key: "conflict", class: "conflict" }, differences(t`From their version to yours`, valuesOf(existing), values)),
    footer(
      [mistake(values.type, syntax), problem(name)],
      discarder(draft),
      h("span", { class: "grow" }),
      h("button", { key: "publish", class: "primary", disabled: !draft.exists || draft.isUnderWay, onclick: publish }, t`Publish`),
    ),
  );
}

/** A configuration for a user who may not change it. */
export function viewer(current) {
  const values = valuesOf(current);
  return h("div", { key: "viewer", class: "editor" }, fields(values, null), contentField(values.content, syntaxOf(values), null));
}

/** The editor for `current` and its `running` beta. Each is `null` if it does not exist, and `undefined` if it is not known. */
export function editor(key, current, running) {
  const name = nameOf(key);
  const notes = notesOf(name) ?? {};
  // A draft outlasts its configuration, and the server.
  notes.last = current ?? notes.last;
  const draft = new Draft(name, valuesOf(notes.last));
  const { values, saved } = draft;
  const hasConflict = draft.hasConflict && notes.last !== undefined;
  const note = (changes) => {
    Object.assign(notes, changes);
    adjust({});
  };
  const isReviewed = draft.exists && notes.isReviewed;
  const isBeta = Boolean(isReviewed && notes.betaIps?.trim());
  const seen = { ...replacing(current), seenBeta: fingerprint(running) };
  const publishForAll = () => {
    const all = current ? { type: values.type, content: values.content, ...draft.edits } : values;
    const settle = () => draft.settle(values);
    change(name, () => send("POST", "cs/configs", { ...key, ...described(notes.last), ...all, ...seen }), settle);
  };
  const publishForSome = () => {
    const show = () => {
      draft.settle({ content: values.content }, { bases: saved });
      if (route().item === key.dataId && notes.isReviewed) location.hash = address("configurations", key.dataId, { show: "beta" });
      notes.isReviewed = false;
    };
    change(name, () => publishBeta({ ...key, ...seen, content: values.content }, notes.betaIps), show);
  };
  const publish = isBeta ? publishForSome : publishForAll;
  const publisher = () => {
    const disabled = draft.isUnderWay || current === undefined || running === undefined;
    const asked = `publish ${name} ${JSON.stringify(seen)}`;
    if (!disabled && isBeta && running) return careful(asked, t`Replace the running beta`, t`Replace it now?`, publish);
    if (!disabled && !isBeta && current === null) return careful(asked, t`Create it again`, t`Create it now?`, publish);
    if (!disabled && hasConflict) return replacer(draft, publish);
    // The button must not take the focus from the field for the addresses.
    const focus = notes.betaIps === undefined;
    return h("button", { key: "publish", class: "primary", focus, disabled, onclick: publish }, isBeta ? t`Publish as a beta` : t`Publish`);
  };
  const review = () => draft.exists && note({ isReviewed: true });
  const syntax = syntaxOf(values);
  const conflict = current === null ? t`This configuration was deleted since you began. Your version is not saved.` : hasConflict && conflictText();
  const compared = (...parts) => h("div", { key: "compared", class: hasConflict && "conflict" }, parts);
  return frame(
    review,
    isReviewed
      ? [
          compared(
            hasConflict ? bothVersions(draft) : differences(t`These changes will be published`, saved, isBeta ? { ...saved, content: values.content } : values),
            isBeta && running && differences(t`From the running beta to yours`, { content: running.content }, values),
          ),
          audience(notes.betaIps ?? "", running, (betaIps) => note({ betaIps })),
        ]
      : [
          fields(values, (field, value) => draft.set(field, value)),
          contentField(values.content, syntax, (content) => draft.set("content", content)),
          hasConflict && compared(theirChange(draft)),
        ],
    footer(
      [mistake(values.type, syntax), conflict && h("p", { key: "conflict", class: "notice", role: "alert" }, conflict), problem(name, Boolean(conflict))],
      isReviewed && h("button", { key: "edit", onclick: () => note({ isReviewed: false }) }, t`Edit`),
      discarder(draft),
      h("span", { key: "state", class: "quiet grow" }, !draft.exists && t`No changes`),
      isReviewed ? publisher() : h("button", { key: "review", class: "primary", disabled: !draft.exists, onclick: review, title: "Ctrl+S" }, t`Review changes`),
    ),
  );
}

/** `next` is the action of Ctrl+S. */
function frame(next, ...children) {
  const onkeydown = (event) => {
    if (event.key !== "s" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    next();
  };
  return h("div", { key: "editor", class: "editor", onkeydown }, children);
}

/** It stays on the screen, however long the content is. */
function footer(messages, ...buttons) {
  return h("footer", { key: "footer" }, messages, h("div", { key: "buttons", class: "buttons" }, buttons));
}

const discarder = (draft) => draft.exists && h("button", { key: "discard", disabled: draft.isUnderWay, onclick: () => discard(draft.name) }, t`Discard`);

function names(draft) {
  const field = (name, label, focus) => {
    const oninput = (event) => draft.set(name, event.target.value.trim());
    return h("label", null, label, h("input", { ...draft.input(name), focus, readonly: draft.isUnderWay, spellcheck: "false", oninput }));
  };
  return h("div", { class: "fields" }, field("dataId", t`Data ID`, true), field("group", t`Group`));
}

/** `edit` is `null` for a reader. */
function fields(values, edit) {
  const field = (name, label) =>
    h("label", null, label, h("input", { name, value: values[name], readonly: !edit, autocomplete: "off", oninput: (event) => edit(name, event.target.value) }));
  return h(
    "div",
    { class: "fields" },
    h(
      "label",
      { class: "short" },
      t`Type`,
      h(
        "select",
        { value: values.type, disabled: !edit, onchange: (event) => edit("type", event.target.value) },
        KINDS.map((kind) => h("option", { value: kind }, kind)),
      ),
    ),
    field("desc", t`Description`),
    field("appName", t`Application`),
    field("config_tags", t`Tags`),
  );
}

/** The clients that get the content as a beta. */
function audience(addresses, running, set) {
  const placeholder = running ? t`all clients but those of the running beta` : t`all clients`;
  const input = { name: "betaIps", value: addresses, placeholder, autocomplete: "off", spellcheck: "false" };
  const label = t`Only for the clients at these IP addresses, as a beta. It has only the content`;
  return h("div", { key: "audience", class: "fields" }, h("label", null, label, h("input", { ...input, oninput: (event) => set(event.target.value) })));
}
