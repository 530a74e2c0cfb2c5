// The console: what the cluster and its machines do. This file chooses the view. Reading order: api.js (the HTTP interface), parts.js (elements),
// cluster.js, machines.js.

import { Refused, ask, follow, isSignedIn, may, pause, signedIn } from "./api.js";
import { cluster } from "./cluster.js";
import { instance, machine, machines, way } from "./machines.js";
import { instanceLink, machineLink, main, make, number, put, section, table, tell, time } from "./parts.js";

async function feed(signal, repeat) {
  const [list, events] = [make("div"), []];
  const [name, state] = [make("input", { size: 16 }), make("input", { size: 16 })];
  const row = (event) => [time(event.time_ms), event.id ? instanceLink(event.machine, event.id) : machineLink(event.machine), event.revision, way(event), event.actor];
  const show = () => {
    const fits = events.filter((event) => event.machine.startsWith(name.value) && (event.to ?? event.from ?? "").startsWith(state.value));
    const hint = events.length ? "No change fits the filter." : "Changes appear here as they happen.";
    put(list, table(["Time", "Instance", "#Revision", "Change", "By"], fits.slice(0, 100).map(row), hint));
  };
  main.replaceChildren(make("h1", {}, "Changes"), make("section", {}, make("div", { class: "row" }, make("label", {}, "Machine", name), make("label", {}, "State", state)), list));
  name.addEventListener("input", show);
  state.addEventListener("input", show);
  show();
  let waits = false;
  // Poll `/livez`, so that the page shows an error message when the node stops answering.
  repeat(signal, 2000, () => ask("/livez"));
  await follow({}, signal, (event) => {
    events.unshift(event);
    events.splice(1000);
    if (!waits) setTimeout(() => ((waits = false), show()), 200);
    waits = true;
  });
}

async function webhooks(signal, repeat) {
  const list = make("div");
  main.replaceChildren(make("h1", {}, "Webhooks"), section("Addresses that get all changes", list));
  await repeat(signal, 2000, async () => {
    const page = await ask("/v1/webhooks");
    const rows = page.webhooks.map((webhook) => [webhook.name, webhook.state, number(webhook.lag), webhook.url, webhook.error && make("span", { class: "bad" }, webhook.error)]);
    put(list, table(["Name", "State", "#Behind", "Address", "Last error"], rows, "There is no webhook."),
      make("p", { class: "hint" }, "Add one with ", make("code", {}, "quorate webhook set NAME URL"), "."));
  });
}

/** Calls `look` repeatedly, with a pause of `ms` milliseconds, until `signal` aborts. Skips the calls while the browser tab is hidden. */
async function repeat(signal, ms, look) {
  while (!signal.aborted) {
    if (!document.hidden) {
      try {
        await look();
        if (!signal.aborted) tell();
      } catch (error) {
        if (signal.aborted) return;
        if (error instanceof Refused) return signIn(error.message);
        tell(error.message);
      }
    }
    await pause(ms);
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
  tell();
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
    return main.replaceChildren(section("This page does not exist", make("p", {}, "The address has a mistake: ", make("a", { href: "#/" }, "to the cluster"), ".")));
  }
  document.title = `${rest.join("/") || name || "cluster"} · Quorate`;
  view(shown.signal, repeat, ...rest);
}

function signIn(why) {
  const input = make("input", { type: "password", autocomplete: "current-password", size: 44, required: true });
  const send = (event) => {
    event.preventDefault();
    sessionStorage.setItem("quorate-token", input.value.trim());
    start();
  };
  main.replaceChildren(
    section("Sign in", make("p", {}, `${why}.`), make("form", { onsubmit: send }, make("label", {}, "Token", input), make("button", {}, "Sign in")),
      make("p", { class: "hint" }, "An operator makes one with ", make("code", {}, "quorate token create NAME --role reader"), ".")),
  );
  input.focus();
}

async function start() {
  try {
    const name = await signedIn();
    put(document.querySelector("#who"), name, isSignedIn() ? make("button", {}, "Sign out") : "");
    for (const link of document.querySelectorAll("[data-role]")) link.hidden = !may(link.dataset.role);
    navigate();
  } catch (error) {
    if (error instanceof Refused) return signIn(error.message);
    tell(error.message);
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
