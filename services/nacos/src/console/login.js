// The login, if the server wants one. Before the first one, an administrator chooses a password.

import { live, read, refresh, send, token } from "./api.js";
import { h } from "./dom.js";
import { ofServer, t } from "./language.js";
import { adjust, failure, pending } from "./parts.js";

let state = {};

/** Tells the browser whose password a form has. */
export const account = (name) => h("input", { name: "username", defaultValue: name, autocomplete: "username", hidden: true });

export function login() {
  const source = live("login", "", (signal) => read("console/server/state", {}, signal));
  if (!source.data) return h("main", { key: "login", class: "login" }, pending(source));
  const isFirst = source.data.auth_admin_request === "true";
  const submit = async (event) => {
    event.preventDefault();
    const given = Object.fromEntries(new FormData(event.target));
    state = { isUnderWay: true };
    adjust({});
    try {
      if (isFirst) await send("POST", "auth/users/admin", { password: given.password });
      const answer = JSON.parse(await send("POST", "auth/login", given));
      state = {};
      token.set(answer.accessToken);
      await refresh();
    } catch (error) {
      state = { error: error.message === ofServer("unknown user!") ? new Error(t`The name or the password is wrong.`) : error };
    }
    adjust({});
  };
  const field = (name, label, properties) => h("label", null, label, h("input", { name, required: true, ...properties }));
  const password = { type: "password", autocomplete: isFirst ? "new-password" : "current-password", focus: isFirst };
  const action = isFirst ? t`Set password` : t`Log in`;
  return h(
    "main",
    { key: "login", class: "login" },
    h(
      "form",
      { key: action, onsubmit: submit },
      h("h1", null, isFirst ? t`Choose a password` : t`Log in`),
      isFirst && h("p", { class: "quiet" }, t`It is for the first user, nacos, who may do everything.`),
      isFirst ? account("nacos") : field("username", t`User`, { autocomplete: "username", focus: true }),
      field("password", t`Password`, password),
      failure(state.error),
      h("button", { class: "primary", disabled: state.isUnderWay }, action),
    ),
  );
}
