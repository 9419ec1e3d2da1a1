// The login, if the server wants one. Before the first one, an administrator chooses a password.

import { live, read, refresh, send, token } from "./api.js";
import { h } from "./dom.js";
import { ofServer, t } from "./language.js";
import { adjust, failure, pending } from "./parts.js";

let state = {};

/** Tells the browser whose password a form has. */
export const account = (name) => h("input", { name: "username", defaultValue: name, autocomplete: "username", hidden: true });

/** A new password is typed twice, since a mistake in it cannot be seen. */
export function newPassword(name, label, properties) {
  const field = (name, label, more) => h("label", null, label, h("input", { name, type: "password", required: true, autocomplete: "new-password", ...more }));
  return [field(name, label, properties), field("repeated", t`The password again`)];
}

/** The parameters of a form with `newPassword`, if it has the same password twice. */
export function confirmed({ repeated, ...given }, name) {
  if (given[name] !== repeated) throw new Error(t`The two passwords differ.`);
  return given;
}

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
      if (isFirst) await send("POST", "auth/users/admin", confirmed(given, "password"));
      const answer = JSON.parse(await send("POST", "auth/login", { ...given, repeated: null }));
      state = {};
      token.set(answer.accessToken);
      await refresh();
    } catch (error) {
      state = { error: error.message === ofServer("unknown user!") ? new Error(t`The name or the password is wrong.`) : error };
    }
    adjust({});
  };
  const field = (name, label, properties) => h("label", null, label, h("input", { name, required: true, ...properties }));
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
      isFirst ? newPassword("password", t`Password`, { focus: true }) : field("password", t`Password`, { type: "password", autocomplete: "current-password" }),
      failure(state.error),
      h("button", { class: "primary", disabled: state.isUnderWay }, action),
    ),
  );
}
