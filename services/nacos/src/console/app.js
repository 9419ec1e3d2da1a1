// The console: draws what its address names, and keeps it current.

import { connection, live, read, start, sweep, token } from "./api.js";
import { connections } from "./audience.js";
import { cluster, summary } from "./cluster.js";
import { configurations } from "./configurations.js";
import { h, render } from "./dom.js";
import { addresses } from "./drafts.js";
import { followUser } from "./identity.js";
import { LANGUAGE, t } from "./language.js";
import { login } from "./login.js";
import { namespaces } from "./namespaces.js";
import { address, duration, notFound, pending, route } from "./parts.js";
import { ignoreRepeats } from "./repeats.js";
import { limitTo } from "./rights.js";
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
/** The time limit for the state of the cluster, which shows whether the server answers. The server waits 1 s for the others. */
const PROBE_MS = 5000;

function draw() {
  if (!followUser()) return;
  const shown = route();
  const ask = (path, more) => (connection.needsLogin ? {} : live(path, "", (signal) => read(path, {}, signal, more)));
  const state = ask("console/cluster", { limitMs: PROBE_MS });
  const session = ask("console/session");
  const permitted = session.data?.namespaces;
  limitTo(permitted);
  const all = permitted ? {} : ask("console/namespaces");
  const listed = session.data ? visible(all.data?.data ?? [], permitted) : [];
  if (land(shown, permitted)) return;
  const revision = state.data?.configurationChanges;
  const view = () => {
    if (connection.needsLogin) return login();
    if (shown.view === "cluster") return cluster(state);
    const only = (text) => h("main", { key: "waiting", class: "single" }, text);
    if (!session.data) return only(pending(session));
    if (!permitted && !all.data) return only(pending(all));
    if (permitted?.length === 0) return only(notFound(t`This user may read nothing yet. Ask an administrator for a role.`));
    if (permitted && FOR_ADMINS.includes(shown.view)) return only(notFound(t`This view is for administrators.`));
    if (shown.view === "configurations") return configurations(shown, revision, listed);
    if (shown.view === "connections") return connections(shown);
    if (shown.view === "namespaces") return namespaces(shown, all);
    if (shown.view === "users") return users(shown, listed);
    return services(shown);
  };
  const name = VIEWS.find(([view]) => view === shown.view)?.[1] ?? t`Services`;
  document.title = `${connection.needsLogin ? t`Log in` : (shown.item ?? name)} – Nacos`;
  render(
    document.body,
    [
      bar(shown, listed, summary(state), Boolean(permitted)),
      connection.isLost &&
        h(
          "p",
          { key: "lost", class: "lost", role: "alert" },
          t`The server does not answer. You see its state of ${duration(Date.now() - connection.lastAnswer)} ago.`,
          // No list may lead to them now.
          addresses().map((href) => [" ", h("a", { href }, route(href).item ? t`Your edit of ${route(href).item}` : t`New configuration`)]),
        ),
      view(),
    ].filter(Boolean),
  );
  sweep();
}

/** The namespaces in which the user may read. Nacos's API can give two of them one name, and their ids then tell them apart. */
function visible(all, permitted) {
  const list = permitted?.map(({ id, name }) => ({ namespace: id, namespaceShowName: name })) ?? all;
  const byName = Map.groupBy(list, (one) => one.namespaceShowName);
  const label = ({ namespace, namespaceShowName: name }) => (namespace && byName.get(name).length > 1 ? `${name} (${namespace})` : name);
  return list.map((one) => ({ namespace: one.namespace, namespaceShowName: label(one) }));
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
        namespaces.map((one) => h("option", { key: one.namespace, value: one.namespace }, one.namespaceShowName)),
      ),
    !connection.needsLogin && h("a", { class: `state ${state} summary`, href: href("cluster"), title: t`The cluster` }, text),
    token.get() &&
      h(
        "button",
        {
          class: "out",
          onclick: () => {
            token.set(null);
            draw();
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
addEventListener("pageshow", draw);
// Another tab has logged in or out.
addEventListener("storage", () => {
  if (token.get()) connection.needsLogin = false;
  draw();
});
addEventListener("keydown", press);
ignoreRepeats();
start(draw);
draw();
