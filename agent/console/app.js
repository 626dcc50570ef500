// The console: finds out what the caller may do, and shows the view that the URL's hash names.
import { forgetToken, get, hasToken, keepToken, useChange } from "./api.js";
import { Board } from "./board.js";
import { Boards } from "./boards.js";
import { Counters } from "./counters.js";
import { Feed } from "./feed.js";
import { Graphs } from "./graphs.js";
import { html, render, useEffect, useLayoutEffect, useState } from "./html.js";
import { useNotice } from "./notice.js";
import { ProblemBox } from "./parts.js";
import { Player } from "./player.js";
import { Ring } from "./ring.js";

const VIEWS = {
  ring: { title: "Ring", view: Ring, ofAllBoards: true },
  boards: { title: "Boards", view: Boards },
  counters: { title: "Counters", view: Counters },
  player: { title: "Player", view: Player },
  finals: { title: "Finals", view: Feed },
  graphs: { title: "Graphs", view: Graphs, ofAllBoards: true },
};

// What stands in the hash, such as `#/boards/kills?window=day`.
function place() {
  const [path, options] = location.hash.replace(/^#\/?/, "").split("?");
  const [view, name = ""] = path.split("/");
  return { view, name: decoded(name), options: new URLSearchParams(options) };
}

function decoded(name) {
  try {
    return decodeURIComponent(name);
  } catch {
    return name; // typed by hand, with a percent sign
  }
}

function usePlace() {
  const [now, setNow] = useState(place);
  useEffect(() => {
    const moved = () => setNow(place());
    addEventListener("hashchange", moved);
    return () => removeEventListener("hashchange", moved);
  }, []);
  return now;
}

function App() {
  const [caller, setCaller] = useState(null);
  const asking = useChange(async () => setCaller(await get("v1/token")));
  useEffect(() => {
    asking.run();
  }, []);
  return caller
    ? html`<${Console} caller=${caller} />`
    : html`<main><${Entrance} problem=${asking.problem} enter=${asking.run} /></main>`;
}

function Entrance({ problem, enter }) {
  if (!problem) return null;
  if (problem.code === "unauthorized" || hasToken()) {
    return html`<${TokenForm} problem=${hasToken() && problem} enter=${enter} />`;
  }
  return html`<${ProblemBox} problem=${problem} />
    <button onClick=${() => enter()}>Try again</button>`;
}

function TokenForm({ problem, enter }) {
  const submit = (event) => {
    event.preventDefault();
    keepToken(event.target.token.value.trim());
    enter();
  };
  return html`<article class="token">
    <h1>Tallyring</h1>
    <p>A token is required. Create one with <code>tallyring token NAME --scope read</code>.</p>
    <form onSubmit=${submit}>
      <label>Token
        <input name="token" type="password" autocomplete="current-password" required autofocus />
      </label>
      <button>Sign in</button>
      <small>The token is stored in this tab until you close it.</small>
    </form>
    <${ProblemBox} problem=${problem} />
  </article>`;
}

function Console({ caller }) {
  const { view, name, options } = usePlace();
  const notice = useNotice();
  const views = Object.keys(VIEWS).filter(
    (its) => caller.boards === "*" || !VIEWS[its].ofAllBoards,
  );
  const shown = views.includes(view) ? view : views[0];
  const View = shown === "boards" && name ? Board : VIEWS[shown].view;
  useLayoutEffect(() => {
    document.title = `${name || VIEWS[shown].title} · Tallyring`;
    scrollTo(0, 0);
    document.querySelector("main").focus({ preventScroll: true });
  }, [shown, name]);
  return html`
    <header>
      <a class="brand" href="#/"><img src="console/icon.svg" alt="" />Tallyring</a>
      <nav aria-label="Views">${views.map((its) => html`
        <a key=${its} href=${`#/${its}`} aria-current=${its === shown ? "page" : undefined}>
          ${VIEWS[its].title}</a>`)}
      </nav>
      ${hasToken() && html`<button class="quiet" onClick=${leave}>Sign out</button>`}
    </header>
    <main key=${`${shown}/${name}`} tabindex="-1">
      ${notice}
      <${View} name=${name} options=${options} caller=${caller} />
    </main>`;
}

function leave() {
  forgetToken();
  location.reload();
}

render(html`<${App} />`, document.body);
