// Namespaces: the list, and one with its name and description.

import { live, read, send } from "./api.js";
import { change, form, isUnderWay, problem } from "./changes.js";
import { draftForm, leftOver, trouble } from "./conflict.js";
import { h } from "./dom.js";
import { Draft } from "./drafts.js";
import { t } from "./language.js";
import { address, careful, facts, failure, notFound, number, pending } from "./parts.js";

/** `source` has the list, which the bar shows, too. */
export function namespaces(shown, source) {
  const list = source.data?.data;
  const isOpen = shown.item || shown.get("new");
  return h(
    "main",
    { key: "namespaces", class: isOpen ? "panes open" : "panes" },
    h(
      "section",
      { class: "pane", "aria-label": t`Namespaces` },
      h(
        "div",
        { class: "tools" },
        h("span", { class: "quiet total" }, list && number(list.length)),
        h("a", { class: "button", href: address("namespaces", null, { new: "yes" }) }, t`New`),
      ),
      list
        ? [
            failure(source.failure),
            h(
              "nav",
              { class: "list namespaces", "aria-label": t`Namespaces` },
              h("div", { class: "head" }, h("span", null, t`Name`), h("span", null, "ID"), h("span", { class: "end" }, t`Configurations`)),
              list.map((one) => row(one, shown)),
            ),
          ]
        : pending(source),
    ),
    shown.item ? detail(shown.item, list) : isOpen && create(),
  );
}

function row({ namespace, namespaceShowName, configCount }, shown) {
  const cells = [
    h("span", { class: "name" }, namespaceShowName),
    h("span", { class: "quiet mono" }, namespace),
    h("span", { class: "end" }, number(configCount)),
  ];
  // The default namespace has no id, and cannot be changed.
  if (!namespace) return h("div", { key: "default", class: "row" }, cells);
  const href = address("namespaces", namespace, { new: null });
  return h("a", { key: `of ${namespace}`, class: "row", "aria-current": shown.item === namespace && "true", href }, cells);
}

const closed = () => address("namespaces", null, { new: null });

function title(name, ...more) {
  return h("header", null, h("a", { class: "back", href: closed(), "aria-label": t`Close`, title: t`Close (Esc)` }), h("h1", null, name), more);
}

function fields(input, isNew) {
  return [
    h("label", null, t`Name`, h("input", { ...input("name"), required: true, maxlength: 256, focus: isNew })),
    h("label", null, t`Description`, h("input", { ...input("description"), maxlength: 256 })),
  ];
}

function create() {
  const key = "new namespace";
  const add = async ({ id, name, description }) => {
    const given = { customNamespaceId: id.trim(), namespaceName: name, namespaceDesc: description };
    const isAdded = await send("POST", "console/namespaces", given);
    if (isAdded !== "true") throw new Error(t`The ID ${id} is in use, or has other characters than letters, digits, - and _.`);
    location.hash = closed();
  };
  return h(
    "section",
    { class: "pane detail", key, "aria-label": t`New namespace` },
    title(t`New namespace`),
    form(
      key,
      add,
      { class: "fields" },
      fields((name) => ({ name, autocomplete: "off" }), true),
      h(
        "label",
        null,
        t`ID, which clients use`,
        h("input", { name: "id", class: "mono", maxlength: 128, placeholder: t`a random one`, autocomplete: "off", spellcheck: "false" }),
      ),
      h("button", { class: "primary", disabled: isUnderWay(key) }, t`Create`),
    ),
  );
}

/** The form for the name and the description. */
function editor(place, found) {
  const draft = new Draft(place, { name: found.namespaceShowName, description: found.namespaceDesc ?? "" });
  const save = ({ name, description }) =>
    send("PUT", "console/namespaces", { namespace: found.namespace, namespaceShowName: name, namespaceDesc: description, seen: found.fingerprint });
  return [draftForm(draft, save, "fields", fields((name) => draft.input(name))), trouble(draft)];
}

function detail(id, list) {
  const load = (signal) => read("console/namespaces", { show: "all", namespaceId: id }, signal);
  const known = list?.find((one) => one.namespace === id);
  const key = `namespace ${id}`;
  const place = `${key}\n`;
  const remove = async () => {
    await send("DELETE", "console/namespaces", { namespaceId: id });
    location.hash = closed();
  };
  const removal = `remove ${key}`;
  if (list && !known) {
    return h("section", { class: "pane detail", key, "aria-label": id }, title(id), notFound(t`There is no such namespace.`), leftOver(place));
  }
  const source = live("namespace", id, load);
  const found = source.data;
  return h(
    "section",
    { class: "pane detail", key, "aria-label": id },
    title(known?.namespaceShowName ?? id, careful(removal, t`Delete`, t`Delete it now?`, () => change(removal, remove))),
    problem(removal),
    found
      ? [
          failure(source.failure),
          facts([
            ["ID", h("span", { class: "mono" }, id)],
            [t`Configurations`, number(found.configCount)],
          ]),
          editor(place, found),
          found.configCount > 0 &&
            h("p", { class: "quiet pad" }, t`Its configurations and services stay when it is deleted, and clients still get them.`),
        ]
      : pending(source),
    leftOver(place),
  );
}
