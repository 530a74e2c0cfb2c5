// The entry point of the console: routing and sign-in. Reading order: api.js (the HTTP interface), parts.js (elements),
// cluster.js, machines.js.

import { Unauthenticated, hasRole, isSignedIn, loadAccess, request, sleep, watch } from "./api.js";
import { cluster } from "./cluster.js";
import { describeChange, instance, machine, machines } from "./machines.js";
import { el, instanceLink, machineLink, main, number, render, section, showError, table, time } from "./parts.js";

async function feed(signal, repeat) {
  const [list, events] = [el("div"), []];
  const [name, state] = [el("input", { size: 16 }), el("input", { size: 16 })];
  const row = (event) => [time(event.time_ms), event.id ? instanceLink(event.machine, event.id) : machineLink(event.machine), event.revision, describeChange(event), event.actor];
  const show = () => {
    const matching = events.filter((event) => event.machine.startsWith(name.value) && (event.to ?? event.from ?? "").startsWith(state.value));
    const hint = events.length ? "No change matches the filter." : "Changes appear here as they happen.";
    render(list, table(["Time", "Instance", "#Revision", "Change", "Actor"], matching.slice(0, 100).map(row), hint));
  };
  main.replaceChildren(el("h1", {}, "Changes"), el("section", {}, el("div", { class: "row" }, el("label", {}, "Machine", name), el("label", {}, "State", state)), list));
  name.addEventListener("input", show);
  state.addEventListener("input", show);
  show();
  let pending = false;
  // Poll `/livez`, so that the page shows an error message when the node stops responding.
  repeat(signal, 2000, () => request("/livez"));
  await watch({}, signal, (event) => {
    events.unshift(event);
    events.splice(1000);
    if (!pending) setTimeout(() => ((pending = false), show()), 200);
    pending = true;
  });
}

async function webhooks(signal, repeat) {
  const list = el("div");
  main.replaceChildren(el("h1", {}, "Webhooks"), section("All webhooks", list));
  await repeat(signal, 2000, async () => {
    const page = await request("/v1/webhooks");
    const rows = page.webhooks.map((webhook) => [webhook.name, webhook.state, number(webhook.lag), number(webhook.parked), webhook.url, webhook.error && el("span", { class: "bad" }, webhook.error)]);
    render(list, table(["Name", "State", "#Lag", "#Parked", "URL", "Last error"], rows, "No webhooks."),
      el("p", { class: "hint" }, "Add one with ", el("code", {}, "quorate webhook set NAME URL"), "."));
  });
}

/** Calls `refresh` repeatedly, with a pause of `ms` milliseconds, until `signal` aborts. Skips the calls while the browser tab is hidden. */
async function repeat(signal, ms, refresh) {
  while (!signal.aborted) {
    if (!document.hidden) {
      try {
        await refresh();
        if (!signal.aborted) showError();
      } catch (error) {
        if (signal.aborted) return;
        if (error instanceof Unauthenticated) return signIn(error.message);
        showError(error.message);
      }
    }
    await sleep(ms);
  }
}

/** Decodes the percent-encoding in one segment of the page's URL. Returns the text unchanged if the encoding is invalid, for example after a typing mistake. */
function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

const views = { "": cluster, machines, machine, instance, feed, webhooks };
let shown = new AbortController();

function navigate() {
  shown.abort();
  shown = new AbortController();
  showError();
  const [name = "", ...rest] = location.hash.replace(/^#\//, "").split("/").map(decoded);
  const current = { machine: "machines", instance: "machines" }[name] ?? name;
  for (const link of document.querySelectorAll("nav a")) {
    if (link.getAttribute("href") === `#/${current}`) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  const view = views[name];
  // `view` draws the page. Its first two arguments come from this function, and the others come from the URL. Show an error if the page is unknown or
  // the URL lacks an argument.
  if (!view || rest.length < view.length - 2 || rest.includes("")) {
    return main.replaceChildren(section("Page not found", el("p", {}, "Check the URL, or go ", el("a", { href: "#/" }, "to the cluster"), ".")));
  }
  document.title = `${rest.join("/") || name || "cluster"} · Quorate`;
  view(shown.signal, repeat, ...rest);
}

function signIn(reason) {
  const input = el("input", { type: "password", autocomplete: "current-password", size: 44, required: true });
  const send = (event) => {
    event.preventDefault();
    sessionStorage.setItem("quorate-token", input.value.trim());
    start();
  };
  main.replaceChildren(
    section("Sign in", el("p", {}, `${reason}.`), el("form", { onsubmit: send }, el("label", {}, "Token", input), el("button", {}, "Sign in")),
      el("p", { class: "hint" }, "An operator can create one with ", el("code", {}, "quorate token create NAME --role reader"), ".")),
  );
  input.focus();
}

async function start() {
  try {
    const name = await loadAccess();
    render(document.querySelector("#who"), name, isSignedIn() ? el("button", {}, "Sign out") : "");
    for (const link of document.querySelectorAll("[data-role]")) link.hidden = !hasRole(link.dataset.role);
    navigate();
  } catch (error) {
    if (error instanceof Unauthenticated) return signIn(error.message);
    showError(error.message);
    setTimeout(start, 1000);
  }
}

document.querySelector("#who").addEventListener("click", ({ target }) => {
  if (target.nodeName !== "BUTTON") return;
  sessionStorage.removeItem("quorate-token");
  location.reload();
});
document.querySelector(".skip").addEventListener("click", (event) => {
  // Do not follow the link to `#main`: the URL fragment selects the displayed view, so the fragment must not change.
  event.preventDefault();
  main.focus();
});
addEventListener("hashchange", () => {
  navigate();
  main.focus();
});
start();
