/** Adds the login controls, or the user's name and the logout button, to the status bar of a console with logins. */

import { EDIT_TOKEN, REMEMBERED } from "./api.js";
import { make } from "./dom.js";

const { login, logout, logoutRedirect, passwords, user } = document.body.dataset;

async function logOut() {
  localStorage.removeItem(EDIT_TOKEN);
  localStorage.removeItem(REMEMBERED);
  sessionStorage.clear();  // A page can keep a database login there.
  if (passwords) await fetch("/api/logout", { method: "POST" });
  if (logout) await fetch(logout, { method: "POST", redirect: "manual" });
  location.assign(logoutRedirect || "/");
}

function passwordForm() {
  const name = make("input", { id: "login-name", placeholder: "User", autocomplete: "username" });
  const password = make("input", { id: "login-password", type: "password", placeholder: "Password", autocomplete: "current-password" });
  const problem = make("span", { id: "login-problem", role: "alert" });
  async function logIn(event) {
    event.preventDefault();
    const credentials = btoa(String.fromCharCode(...new TextEncoder().encode(`${name.value}:${password.value}`)));
    const reply = await fetch("/api/login", { method: "POST", headers: { authorization: `Basic ${credentials}` } });
    if (!reply.ok) {
      problem.textContent = await reply.text();
      return;
    }
    localStorage.setItem(EDIT_TOKEN, (await reply.json()).edit_token);
    location.reload();
  }
  return make("form", { onsubmit: logIn }, name, " ", password, " ", make("button", { type: "submit" }, "Log in"), " ", problem);
}

function loginControls() {
  const href = `${login}?${new URLSearchParams({ return_to: location.pathname + location.search })}`;
  return [...(passwords ? [passwordForm()] : []), ...(login ? [make("a", { id: "login", href }, "Log in")] : [])];
}

if (login || passwords) {
  const controls = user
    ? [make("span", { id: "user" }, user), " ", make("button", { id: "logout", type: "button", onclick: logOut }, "Log out")]
    : loginControls();
  document.getElementById("status").append(make("div", { id: "account" }, ...controls));
}
