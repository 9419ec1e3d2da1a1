// Configurations: the list, and one with its editor and its history.

import { fingerprint, live, read } from "./api.js";
import { listeners } from "./audience.js";
import { beta, betaOf, sendAndStopBeta } from "./beta.js";
import { change, problem } from "./changes.js";
import { h } from "./dom.js";
import { creator, editor, hasDraft, viewer } from "./editor.js";
import { versions } from "./history.js";
import { t } from "./language.js";
import { address, adjust, ago, careful, facts, failure, limit, more, notFound, number, pending, search } from "./parts.js";
import { mayWrite, writesConfigs } from "./rights.js";
import { checkbox, select, selected, selectIn } from "./selection.js";
import { cloner, closeTools, exporter, importer, remover } from "./transfer.js";

/** What the text of a search is looked for in: the server's parameter, and whether it takes a part of the value. */
const FIELDS = [
  ["dataId", t`Data ID`, true],
  ["group", t`Group`, true],
  ["content", t`Content`, true],
  ["appName", t`Application`, false],
  ["config_tags", t`Tag`, false],
];

/** The parameters of the pane beside the list. */
const CLOSED = { group: null, new: null, show: null, version: null, tool: null };
const TOOLS = { import: t`Import`, export: t`Export`, clone: t`Clone`, delete: t`Delete` };

/** `revision` changes with each change of a configuration: lists are loaded only then. */
export function configurations(shown, revision, namespaces) {
  const tenant = shown.get("namespace");
  selectIn(tenant);
  const [field, , isPart] = FIELDS.find(([name]) => name === shown.get("by")) ?? FIELDS[0];
  const text = shown.get("q").trim();
  const parameters = { search: "blur", withContent: false, dataId: "", group: "", tenant, pageNo: 1, pageSize: limit(shown) };
  if (text) parameters[field] = isPart ? `*${text}*` : text;
  const load = (signal) => read("cs/configs", parameters, signal);
  const source = live(`configurations ${tenant}`, JSON.stringify([parameters, revision]), load, { keeps: true, once: true });
  const writes = writesConfigs(tenant);
  const targets = namespaces.filter((one) => writesConfigs(one.namespace));
  const isOffered = (tool) => ({ export: true, clone: targets.length > 0 })[tool] ?? writes;
  const tool = Object.keys(TOOLS).find((name) => name === shown.get("tool") && isOffered(name));
  if (!tool) closeTools();
  const isOpen = shown.item || (shown.get("new") && writes) || tool;
  const opener = (changes, label) => h("a", { class: "button", href: address("configurations", null, { ...CLOSED, ...changes }) }, label);
  const toolOpener = (tool) => isOffered(tool) && opener({ tool }, TOOLS[tool]);
  const count = selected().length;
  return h(
    "main",
    { key: "configurations", class: isOpen ? "panes open" : "panes" },
    h(
      "section",
      { class: "pane", "aria-label": t`Configurations` },
      h(
        "div",
        { class: "tools" },
        h(
          "span",
          { class: "joined" },
          h(
            "select",
            { "aria-label": t`Search in`, value: field, onchange: (event) => adjust({ by: event.target.value, limit: null }) },
            FIELDS.map(([name, label]) => h("option", { value: name }, label)),
          ),
          search(shown, "q", t`Search configurations`),
        ),
        source.data && h("span", { class: "quiet total" }, number(source.data.totalCount)),
        h(
          "span",
          { class: "joined" },
          ["import", "export", "clone"].map(toolOpener),
        ),
        writes && opener({ new: "yes" }, t`New`),
      ),
      source.data ? [failure(source.failure), list(source.data, shown)] : pending(source),
      count > 0 &&
        h(
          "div",
          { key: "selection", class: "selection" },
          h("b", { class: "grow", role: "status" }, t`${number(count)} selected`),
          h("span", { class: "joined" }, ["export", "clone", "delete"].map(toolOpener)),
          h("button", { onclick: () => select(selected(), false) }, t`Select none`),
        ),
    ),
    shown.item ? detail(shown, tenant, revision) : tool ? transfer(tool, parameters, targets, revision) : isOpen && create(tenant),
  );
}

function list({ pageItems, totalCount }, shown) {
  if (totalCount === 0) {
    return notFound(shown.get("q").trim() ? t`Nothing found.` : t`No configurations in this namespace yet.`);
  }
  return [
    h(
      "nav",
      { class: "list configurations", "aria-label": t`Configurations` },
      h("div", { class: "head" }, checkbox(pageItems, t`Select all that are shown`), [t`Data ID`, t`Group`, t`Type`].map((name) => h("span", null, name))),
      pageItems.map((item) => h("div", { key: item.id, class: "item" }, checkbox([item], t`Select ${item.dataId}`), row(item, shown))),
    ),
    more(totalCount, shown),
  ];
}

function row({ dataId, group, tenant, type }, shown) {
  const isOpen = shown.item === dataId && shown.get("group") === group;
  const href = address("configurations", dataId, { ...CLOSED, group });
  return h(
    "a",
    { class: "row", "aria-current": isOpen && "true", href },
    h(
      "span",
      { class: "name" },
      dataId,
      hasDraft({ dataId, group, tenant }) && h("span", { class: "draft", title: t`Has changes that are not published` }),
    ),
    h("span", { class: "quiet" }, group),
    h("span", { class: "quiet" }, type === "unset" ? "" : type),
  );
}

const closed = () => address("configurations", null, CLOSED);

function title(name, ...more) {
  return h(
    "header",
    null,
    h("a", { class: "back", href: closed(), "aria-label": t`Close`, title: t`Close (Esc)` }),
    h("h1", null, name),
    more,
  );
}

function transfer(tool, search, targets, revision) {
  const panes = {
    import: () => importer(search.tenant, revision),
    export: () => exporter(search),
    clone: () => cloner(search, targets, revision),
    delete: () => remover(closed(), revision),
  };
  return h("section", { class: "pane detail", key: tool, "aria-label": TOOLS[tool] }, title(TOOLS[tool]), panes[tool]());
}

function create(tenant) {
  return h(
    "section",
    { class: "pane detail", key: "new", "aria-label": t`New configuration` },
    title(t`New configuration`),
    creator(tenant),
  );
}

function detail(shown, tenant, revision) {
  const key = { dataId: shown.item, group: shown.get("group") || "DEFAULT_GROUP", tenant };
  const name = JSON.stringify(key);
  const load = (signal) => read("cs/configs", { ...key, show: "all" }, signal);
  const source = live(`configuration ${name}`, revision, load, { keeps: true, once: true });
  const current = source.data;
  const ofBeta = betaOf(key);
  const running = ofBeta.data;
  const writes = mayWrite(key);
  const views = {
    history: () => versions(shown, key, current, revision),
    beta: () => beta(key, current, ofBeta, writes),
    listeners: () => listeners(shown, key, current?.md5, running?.md5),
  };
  const open = Object.keys(views).find((name) => name === shown.get("show")) ?? null;
  const tab = (label, show) =>
    h(
      "a",
      {
        href: address("configurations", shown.item, { show, version: null }),
        "aria-current": open === show && "page",
      },
      label,
    );
  const removal = `remove ${name}`;
  const seen = { seen: fingerprint(current), seenBeta: fingerprint(running) };
  const remove = () => change(removal, () => sendAndStopBeta("DELETE", key, seen, running).then(() => select([current], false)));
  const question = running ? t`Delete it and stop its beta?` : t`Delete it now?`;
  const isLoaded = current !== undefined && writes !== undefined;
  const content = () => {
    if (hasDraft(key) || (current && writes)) return editor(key, current, running);
    if (current) return viewer(current);
    return h("div", { class: "pad" }, h("p", { class: "quiet" }, t`This configuration does not exist. If it was deleted, its history has the earlier contents.`));
  };
  return h(
    "section",
    { class: "pane detail", key: name, "aria-label": shown.item },
    title(shown.item, current && writes && careful(`${removal} ${JSON.stringify(seen)}`, t`Delete`, question, remove)),
    problem(removal),
    !isLoaded
      ? [pending(source), hasDraft(key) && content()]
      : [
          failure(source.failure),
          current &&
            facts([
              [t`Group`, current.group],
              [t`Changed`, ago(current.modifyTime)],
              ["MD5", h("span", { class: "mono" }, current.md5)],
            ]),
          h(
            "nav",
            { class: "tabs", "aria-label": t`Views of this configuration` },
            tab(t`Content`, null),
            tab(t`History`, "history"),
            tab([t`Beta`, running && h("span", { class: "draft", title: t`Some clients get a beta` })], "beta"),
            tab(t`Listeners`, "listeners"),
          ),
          running &&
            open !== "beta" &&
            h("p", { key: "running", class: "notice" }, t`A beta is running for ${running.betaIps.replaceAll(",", ", ")}. These clients keep it until it is stopped.`),
          open ? views[open]() : content(),
        ],
  );
}
