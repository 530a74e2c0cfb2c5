const STEPS = ["Splitting", "Leveling", "Encoding", "Tidying"];

const $ = (selector, parent = document) => parent.querySelector(selector);
const cards = new Map();

async function post(url, body) {
  const response = await fetch(url, { method: "POST", body });
  $("#problem").textContent = response.ok ? "" : await response.text();
  return response.ok;
}

$("form").addEventListener("submit", async (event) => {
  event.preventDefault();
  if (await post("episodes", new FormData(event.target))) event.target.reset();
});

function addCard({ id, title }) {
  const card = $("template").content.firstElementChild.cloneNode(true);
  $("h2", card).textContent = title;
  $("button", card).addEventListener("click", () => post(`episodes/${id}/cancel`));
  $("main").prepend(card);
  cards.set(id, card);
  return card;
}

// Cards are updated in place, because replacing one would interrupt its player.
function show(episode) {
  const card = cards.get(episode.id) ?? addCard(episode);
  card.dataset.state = episode.state;
  $(".state", card).textContent = episode.state;
  $(".error", card).textContent = episode.error ?? "";
  $("button", card).hidden = !episode.cancellable;

  const step = STEPS.indexOf(episode.state);
  $(".steps", card).hidden = step < 0;
  card.querySelectorAll("progress").forEach((bar, index) => {
    bar.value = index === step ? episode.progress : Number(index < step);
  });

  $(".result", card).hidden = episode.files.length === 0;
  if (episode.files.length > 0 && !$("audio", card).src) {
    $("audio", card).src = episode.files.at(-1).url;
    for (const { bitrate, url } of episode.files) {
      const link = { href: url, textContent: `${bitrate} kbit/s` };
      $(".result", card).append(Object.assign(document.createElement("a"), link));
    }
  }
}

async function refresh() {
  try {
    const episodes = await (await fetch("episodes")).json();
    episodes.reverse().forEach(show);
    $("#offline").hidden = true;
  } catch {
    $("#offline").hidden = false;
  }
  setTimeout(refresh, 500);
}

refresh();
