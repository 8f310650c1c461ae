//! The application shell: routing, the top bar, keyboard shortcuts, and the loading and login screens.

import { html, render, useEffect, useRef, useState } from "./vendor/preact-htm.js";
import { start, logOut, live } from "./stream.js";
import { headline } from "./core/model.js";
import { Command, useLive } from "./parts.js";
import { Swarm } from "./swarm.js";
import { Service } from "./service.js";
import { Services } from "./services.js";
import { Node } from "./node.js";
import { Nodes } from "./nodes.js";
import { Ingress, Networks } from "./networks.js";
import { Connections } from "./connections.js";
import { Volumes } from "./volumes.js";
import { Cron } from "./cron.js";
import { Events } from "./events.js";
import { Search } from "./search.js";

const TABS = [
  ["/", "Swarm", Swarm],
  ["/view/services", "Services", Services],
  ["/view/nodes", "Nodes", Nodes],
  ["/view/networks", "Networks", Networks],
  ["/view/connections", "Connections", Connections],
  ["/view/ingress", "Ingress", Ingress],
  ["/view/volumes", "Volumes", Volumes],
  ["/view/cron", "Cron", Cron],
  ["/view/events", "Events", Events],
];
const OBJECTS = { services: Service, nodes: Node };

/** The view of a path, and the name of its object. */
function viewOf(path) {
  const tab = TABS.find(([address]) => address === path);
  if (tab) return { view: tab[2], title: tab[1] };
  const [, view, kind, name] = path.split("/");
  if (view === "view" && OBJECTS[kind] && name) {
    const title = decodeURIComponent(name);
    return { view: OBJECTS[kind], name: title, title };
  }
  return { view: NotFound, title: "Not found" };
}

function NotFound() {
  return html`<h1>There is no such page</h1><p><a href="/">Show the swarm</a></p>`;
}

function App() {
  useLive("swarm");
  const [url, setUrl] = useState(location.pathname + location.search);
  const [isSearching, setSearching] = useState(false);
  const main = useRef(null);
  useEffect(() => {
    const navigate = (address) => {
      const isOther = address.split("?")[0] !== location.pathname;
      if (address !== location.pathname + location.search) history.pushState(null, "", address);
      setUrl(address);
      if (!isOther) return;
      scrollTo(0, 0);
      main.current?.focus({ preventScroll: true });
    };
    return listen(navigate, () => setUrl(location.pathname + location.search), setSearching);
  }, []);
  const path = url.split("?")[0];
  const { view: View, name, title } = viewOf(path);
  const isLive = live.status === "live";
  document.title = `${live.status === "lost" ? "Disconnected" : path === "/" && isLive ? headline(live.state, live.model) : title} – Skep`;
  if (live.status === "login") return html`<${Login} />`;
  return html`
    <header class="bar">
      <a class="brand" href="/" aria-label="Skep: the swarm"><img src="/icon.svg" alt="" width="22" height="22" />Skep</a>
      <nav aria-label="Pages">
        ${TABS.map(([address, label]) => html`<a href=${address} aria-current=${address === path ? "page" : null}>${label}</a>`)}
      </nav>
      <button class="seek" onClick=${() => setSearching(true)} aria-keyshortcuts="/">Search <kbd>/</kbd></button>
    </header>
    ${live.status === "lost" && html`<p class="offline" role="status">The connection is lost.${live.state && ` This is the swarm as of ${new Date(live.state.at).toLocaleString()}.`} Trying again …</p>`}
    ${isLive && live.state?.swarm.health === "down" && html`<p class="offline" role="status">This manager has no leader. What you see may be old.</p>`}
    <main ref=${main} tabindex="-1" class=${isLive ? "" : "stale"}>
      ${live.state ? html`<${View} key=${path} name=${name} query=${new URLSearchParams(url.split("?")[1])} />` : html`<${Waiting} />`}
    </main>
    ${live.state && html`<${Footer} />`}
    ${isSearching && html`<${Search} close=${() => setSearching(false)} />`}
  `;
}

/** Handles internal links without a reload. `/` opens the search, and Escape returns to the swarm. */
function listen(navigate, back, setSearching) {
  const click = (event) => {
    const link = event.target.closest("a[href]");
    if (!link || event.defaultPrevented || event.button !== 0) return;
    if (event.ctrlKey || event.metaKey || event.shiftKey || link.origin !== location.origin) return;
    event.preventDefault();
    navigate(link.pathname + link.search);
  };
  const key = (event) => {
    const isTyping = event.target.closest("input, textarea, dialog");
    if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
    if (event.key === "/") {
      event.preventDefault();
      setSearching(true);
    } else if (event.key === "Escape") {
      navigate("/");
    }
  };
  document.addEventListener("click", click);
  document.addEventListener("keydown", key);
  addEventListener("popstate", back);
  return () => {
    document.removeEventListener("click", click);
    document.removeEventListener("keydown", key);
    removeEventListener("popstate", back);
  };
}

function Footer() {
  const { state } = live;
  return html`<footer>
    <span>Skep ${state.swarm.version}, served by ${state.self}</span>
    ${state.can_change ? html`<span>This session can change services</span>` : html`<span>For reading only. A link that can change services: <code>skep ui link --allow-changes</code></span>`}
    <button onClick=${logOut}>Log out</button>
  </footer>`;
}

const Waiting = () => html`<p class="waiting" role="status">${live.status === "lost" ? "No manager answers" : "Asking the manager"} …</p>`;

function Login() {
  return html`<main class="login">
    <img src="/icon.svg" alt="" width="44" height="44" />
    <h1>Open this page with a link</h1>
    <p>${live.errorMessage || "Your session is over, or there was none."}</p>
    <p>Type this on any manager, then open the address that it prints:</p>
    <${Command} text="skep ui link" />
  </main>`;
}

start();
render(html`<${App} />`, document.getElementById("app"));
