// The console: draws what its address names, and keeps it current.

import { connection, live, read, start, sweep, token } from "./api.js";
import { connections } from "./audience.js";
import { cluster, summary } from "./cluster.js";
import { configurations } from "./configurations.js";
import { h, render } from "./dom.js";
import { LANGUAGE, t } from "./language.js";
import { login } from "./login.js";
import { namespaces } from "./namespaces.js";
import { address, adjust, duration, notFound, pending, route } from "./parts.js";
import { services } from "./services.js";
import { users } from "./users.js";

const VIEWS = [
  ["services", t`Services`],
  ["configurations", t`Configurations`],
  ["connections", t`Connections`],
  ["namespaces", t`Namespaces`],
  ["users", t`Users`],
  ["cluster", t`Cluster`],
];
/** Those that show one namespace. */
const IN_NAMESPACE = ["services", "configurations"];
const FOR_ADMINS = ["connections", "namespaces", "users"];

function draw() {
  const shown = route();
  const ask = (path) => (connection.needsLogin ? {} : live(path, "", (signal) => read(path, {}, signal)));
  const state = ask("console/cluster");
  const all = ask("console/namespaces");
  const session = ask("console/session");
  const permitted = session.data?.namespaces;
  const listed = visible(all.data?.data ?? [], permitted);
  if (land(shown, permitted)) return;
  const revision = state.data?.configurationChanges;
  const view = () => {
    if (connection.needsLogin) return login();
    if (shown.view === "cluster") return cluster(state);
    if (!session.data) return h("main", { key: "waiting", class: "single" }, pending(session));
    if (permitted?.length === 0) return h("main", { key: "waiting", class: "single" }, notFound(t`This user may read nothing yet. Ask an administrator for a role.`));
    if (shown.view === "configurations") return configurations(shown, revision, listed);
    if (shown.view === "connections") return connections(shown);
    if (shown.view === "namespaces") return namespaces(shown, all);
    if (shown.view === "users") return users(shown, listed);
    return services(shown);
  };
  const name = VIEWS.find(([view]) => view === shown.view)?.[1] ?? t`Services`;
  document.title = `${shown.item ?? name} – Nacos`;
  render(
    document.body,
    [
      bar(shown, listed, summary(state), Boolean(permitted)),
      connection.isLost &&
        h(
          "p",
          { key: "lost", class: "lost", role: "alert" },
          t`The server does not answer. You see its state of ${duration(Date.now() - connection.lastAnswer)} ago.`,
        ),
      view(),
    ].filter(Boolean),
  );
  sweep();
}

/** The namespaces in which the user may read. */
function visible(all, permitted) {
  const named = ({ id }) => all.find((one) => one.namespace === id) ?? { namespace: id, namespaceShowName: id };
  return permitted?.map(named) ?? all;
}

/** Leads a user from a namespace in which it may read nothing to one of its own. Returns whether it has. */
function land(shown, permitted) {
  const asked = shown.get("namespace").replace(/^public$/, "");
  // An address that names a namespace stays: it may be one that a permission with `*` covers.
  if (!permitted?.length || asked || permitted.some(({ id }) => id === "")) return false;
  const [{ id, listsServices }] = permitted;
  const view = shown.view === "services" && !listsServices ? "configurations" : shown.view;
  history.replaceState(null, "", address(view, null, { namespace: id }));
  draw();
  return true;
}

function bar(shown, namespaces, { state, text }, isLimited) {
  const choose = (event) => {
    location.hash = address(shown.view, null, {
      namespace: event.target.value,
      group: null,
      limit: null,
      new: null,
      show: null,
      version: null,
      tool: null,
    });
  };
  const href = (view) => {
    const kept = shown.get("namespace");
    return `#/${view}${kept ? `?${new URLSearchParams({ namespace: kept })}` : ""}`;
  };
  const link = ([view, label]) => h("a", { href: href(view), "aria-current": shown.view === view && "page" }, label);
  return h(
    "header",
    { key: "bar", class: "bar" },
    h("img", { src: "console/icon.svg", alt: "", width: 22, height: 22 }),
    h("nav", { "aria-label": t`Views` }, VIEWS.filter(([view]) => !isLimited || !FOR_ADMINS.includes(view)).map(link)),
    h("span", { class: "grow" }),
    (namespaces.length > 1 || (isLimited && namespaces.length > 0)) &&
      IN_NAMESPACE.includes(shown.view) &&
      h(
        "select",
        { "aria-label": t`Namespace`, value: shown.get("namespace"), onchange: choose },
        namespaces.map((one) => h("option", { value: one.namespace }, one.namespaceShowName)),
      ),
    !connection.needsLogin && h("a", { class: `state ${state} summary`, href: href("cluster"), title: t`The cluster` }, text),
    token.get() &&
      !connection.needsLogin &&
      h(
        "button",
        {
          class: "out",
          onclick: () => {
            token.set(null);
            adjust({ namespace: null }); // The next user may have another one.
          },
        },
        t`Log out`,
      ),
  );
}

/** `/` searches, the arrows move in a list, and Escape closes what is open. */
function press(event) {
  const isTyping = event.target.matches("input, textarea, select");
  if (event.key === "/" && !isTyping && !event.ctrlKey && !event.metaKey) {
    event.preventDefault();
    document.querySelector(".search")?.select();
  } else if (event.key === "Escape" && (!isTyping || event.target.matches(".search"))) {
    const row = document.querySelector(".list [aria-current]");
    document.querySelector(".back")?.click();
    row?.focus();
  } else if ((event.key === "ArrowDown" || event.key === "ArrowUp") && (!isTyping || event.target.matches(".search"))) {
    const rows = [...document.querySelectorAll("nav.list a.row")];
    const at = rows.indexOf(document.activeElement);
    const next = rows[at + (event.key === "ArrowDown" ? 1 : -1)];
    if (!next || (at < 0 && !event.target.matches(".search, body"))) return;
    event.preventDefault();
    next.focus();
  }
}

document.documentElement.lang = LANGUAGE;
addEventListener("hashchange", draw);
addEventListener("keydown", press);
start(draw);
draw();
