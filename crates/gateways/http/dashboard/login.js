// The form for a login, and the line that names the user.

import { logIn, refusal, userName } from "./api.js";
import { html, part, submitted } from "./dom.js";
import { sentence } from "./format.js";
import { note } from "./widgets.js";

/** @param {() => void} done @param {(() => void) | undefined} cancel absent if the node needs a login */
export function loginForm(done, cancel) {
  const onsubmit = async (/** @type {Event} */ event) => {
    const field = submitted(event);
    const error = await logIn(field("name"), field("secret")).catch(refusal);
    if (error) part("login-error").textContent = sentence(error.message);
    else done();
  };
  const secret = { id: "secret", name: "secret", type: "password", autocomplete: "current-password", required: true };
  return html(
    "form",
    { class: "card login", onsubmit },
    html("h1", {}, "Log in"),
    note(userName() && !cancel ? "The node no longer accepts your login." : "For a token, leave the name empty."),
    html(
      "label",
      {},
      "Name",
      html("input", { id: "name", name: "name", autocomplete: "username", autocapitalize: "off" }),
    ),
    html("label", {}, "Password or token", html("input", secret)),
    html("p", { id: "login-error", class: "error", role: "alert" }),
    html("button", { class: "primary" }, "Log in"),
    cancel && html("button", { type: "button", onclick: cancel }, "Cancel"),
  );
}

/** @param {() => void} open shows the form */
export function account(open) {
  const name = userName();
  // A new page has neither the login nor any data of this user.
  const onclick = name ? () => location.reload() : open;
  return [
    name && html("span", {}, "As ", html("bdi", {}, name)),
    html("button", { type: "button", onclick }, name ? "Log out" : "Log in"),
  ];
}
