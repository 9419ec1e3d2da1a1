// Users, their roles, and what those with a role may do.

import { live, read, send } from "./api.js";
import { change, form, isUnderWay, problem } from "./changes.js";
import { h } from "./dom.js";
import { t } from "./language.js";
import { account, confirmed, newPassword } from "./login.js";
import { address, careful, failure, limit, more, notFound, number, pending, search } from "./parts.js";

/** Users with this role may do everything. It can neither be given nor taken. */
const ADMIN = "ROLE_ADMIN";
/** The most roles or permissions that are shown of one user. */
const MAX = 1000;

const ACTIONS = { r: t`Read`, w: t`Write`, rw: t`Read and write` };
const KINDS = { "": t`All`, config: t`Configurations`, naming: t`Services` };

export function users(shown, namespaces) {
  const text = shown.get("q").trim();
  const load = async (signal) => {
    if (!text) {
      const page = await read("auth/users", { pageNo: 1, pageSize: limit(shown) }, signal);
      return { names: page.pageItems.map((user) => user.username), count: page.totalCount };
    }
    const names = await read("auth/users/search", { username: text }, signal);
    return { names: names.slice(0, limit(shown)), count: names.length };
  };
  const source = live("users", JSON.stringify([text, limit(shown)]), load, { keeps: true });
  const server = live("access", "", (signal) => read("console/server/state", {}, signal), { once: true });
  const isOpen = shown.item || shown.get("new");
  return h(
    "main",
    { key: "users", class: isOpen ? "panes open" : "panes" },
    h(
      "section",
      { class: "pane", "aria-label": t`Users` },
      h(
        "div",
        { class: "tools" },
        search(shown, "q", t`Search users`),
        source.data && h("span", { class: "quiet total" }, number(source.data.count)),
        h("a", { class: "button", href: address("users", null, { new: "yes" }) }, t`New`),
      ),
      server.data?.auth_enabled === "false" &&
        h("p", { class: "notice" }, server.data.login_page_enabled === "true" ? t`Clients log in only when the servers are started with --auth.` : t`You need no login here. By default, operators on other machines need one, and clients only with --auth.`),
      source.data ? [failure(source.failure), list(source.data, shown)] : pending(source),
    ),
    shown.item ? detail(shown.item, namespaces) : isOpen && create(),
  );
}

function list({ names, count }, shown) {
  if (count === 0) return notFound(shown.get("q").trim() ? t`No user has this in its name.` : t`No users yet.`);
  const row = (name) =>
    h(
      "a",
      {
        key: `user ${name}`,
        class: "row",
        "aria-current": shown.item === name && "true",
        href: address("users", name, { new: null }),
      },
      h("span", { class: "name" }, name),
    );
  return [h("nav", { class: "list", "aria-label": t`Users` }, names.map(row)), more(count, shown)];
}

const closed = () => address("users", null, { new: null });

function title(name, ...more) {
  return h("header", null, h("a", { class: "back", href: closed(), "aria-label": t`Close`, title: t`Close (Esc)` }), h("h1", null, name), more);
}

function create() {
  const key = "new user";
  const add = async (given) => {
    await send("POST", "auth/users", confirmed(given, "password"));
    location.hash = address("users", given.username.trim(), { new: null });
  };
  return h(
    "section",
    { class: "pane detail", key, "aria-label": t`New user` },
    title(t`New user`),
    form(
      key,
      add,
      { class: "fields" },
      h(
        "label",
        null,
        t`Name`,
        h("input", { name: "username", required: true, maxlength: 255, focus: true, autocomplete: "off", spellcheck: "false" }),
      ),
      newPassword("password", t`Password`),
      h("button", { class: "primary", disabled: isUnderWay(key) }, t`Create`),
    ),
  );
}

function detail(username, namespaces) {
  const load = async (signal) => {
    const page = { pageNo: 1, pageSize: MAX };
    const roles = (await read("auth/roles", { ...page, username }, signal)).pageItems.map((one) => one.role);
    const permissions = roles.map(async (role) => [role, (await read("auth/permissions", { ...page, role }, signal)).pageItems]);
    return Promise.all(permissions);
  };
  const source = live("user", username, load);
  const roles = source.data ?? [];
  const isAdmin = roles.some(([role]) => role === ADMIN);
  const key = `user ${username}`;
  const [removal, password, newRole] = [`remove ${key}`, `password of ${key}`, `role of ${key}`];
  const remove = async () => {
    await send("DELETE", "auth/users", { username });
    location.hash = closed();
  };
  return h(
    "section",
    { class: "pane detail", key, "aria-label": username },
    title(username, source.data && !isAdmin && careful(removal, t`Delete`, t`Delete it now?`, () => change(removal, remove))),
    problem(removal),
    form(
      password,
      (given) => send("PUT", "auth/users", confirmed(given, "newPassword")),
      { class: "fields" },
      account(username),
      newPassword("newPassword", t`New password`),
      h("button", { disabled: isUnderWay(password) }, t`Change password`),
    ),
    source.data ? [failure(source.failure), roles.map(([role, permissions]) => one(username, role, permissions, namespaces))] : pending(source),
    source.data && roles.length === 0 && h("p", { class: "quiet pad" }, t`Without a role, this user may only log in.`),
    source.data &&
      !isAdmin &&
      form(
        newRole,
        ({ role }) => send("POST", "auth/roles", { username, role }),
        { class: "fields" },
        h(
          "label",
          null,
          t`Role to add`,
          h("input", { name: "role", required: true, maxlength: 255, autocomplete: "off", spellcheck: "false" }),
        ),
        h("button", { disabled: isUnderWay(newRole) }, t`Add role`),
      ),
  );
}

/** The last parts of the resources for a typed name. Without its kind before it, a name would permit nothing. */
function withKinds(kind, name) {
  if (/^(config|naming)\//.test(name) || (!kind && name === "*")) return [name];
  return (kind ? [kind] : ["config", "naming"]).map((one) => `${one}/${name}`);
}

/** A role of a user, with its permissions. */
function one(username, role, permissions, namespaces) {
  if (role === ADMIN) {
    return h("p", { key: role, class: "pad" }, t`Administrator: may do everything.`);
  }
  const key = `role ${role}`;
  const removal = `remove ${key} of ${username}`;
  const remove = () => send("DELETE", "auth/roles", { role, username });
  const add = async ({ namespace, group, kind, name, action }) => {
    for (const named of withKinds(kind, name.trim() || "*")) {
      await send("POST", "auth/permissions", { role, resource: [namespace, group.trim() || "*", named].join(":"), action });
    }
  };
  return h(
    "section",
    { key, class: "role", "aria-label": t`Role ${role}` },
    h(
      "header",
      null,
      h("h2", null, t`Role ${role}`),
      careful(removal, t`Remove role`, t`Remove it now?`, () => change(removal, remove)),
    ),
    problem(removal),
    permissions.length === 0
      ? h("p", { class: "quiet pad" }, t`This role permits nothing yet.`)
      : h("div", { class: "list permissions" }, permissions.map(permission)),
    form(
      key,
      add,
      { class: "fields" },
      h(
        "label",
        null,
        t`Namespace`,
        h(
          "select",
          { name: "namespace" },
          namespaces.map((one) => h("option", { key: one.namespace, value: one.namespace || "public" }, one.namespaceShowName)),
          h("option", { key: "*", value: "*" }, t`All`),
        ),
      ),
      h("label", null, t`For what`, h("select", { name: "kind" }, Object.entries(KINDS).map(([value, label]) => h("option", { value }, label)))),
      h("label", null, t`Group`, h("input", { name: "group", placeholder: t`all`, autocomplete: "off", spellcheck: "false" })),
      h(
        "label",
        null,
        t`Name`,
        h("input", {
          name: "name",
          placeholder: t`all`,
          title: t`A data ID or the name of a service. * stands for any text`,
          autocomplete: "off",
          spellcheck: "false",
        }),
      ),
      h(
        "label",
        null,
        t`May`,
        h("select", { name: "action" }, Object.entries(ACTIONS).map(([value, label]) => h("option", { value }, label.toLowerCase()))),
      ),
      h("button", { disabled: isUnderWay(key) }, t`Add permission`),
    ),
  );
}

function permission(given) {
  const key = `permission ${JSON.stringify(given)}`;
  return h(
    "div",
    { key, class: "row" },
    h("span", { class: "name mono" }, given.resource),
    h("span", null, ACTIONS[given.action] ?? given.action),
    h(
      "button",
      {
        disabled: isUnderWay(key),
        onclick: () => change(key, () => send("DELETE", "auth/permissions", given)),
        "aria-label": t`Remove the permission for ${given.resource}`,
      },
      t`Remove`,
    ),
    problem(key),
  );
}
