// Keeps the live page current: replaces the parts that have changed, and shows when there is no news.
// The updates come from the worker in stream.js.
"use strict";

const WORKER_SILENT_MS = 2000; // it reports a silent agent earlier
const RETRY_MS = 5000;

const main = document.querySelector("main");
const stale = document.getElementById("stale");
let disconnect = null;
let workerTimer = null;
let lastState = ""; // the HTML of the headline that `showStale` has replaced

// --- updates in place, so that focus, selection, scroll positions and open details stay ---

function morph(old, fresh) {
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return old;
  }
  for (const { name } of [...old.attributes]) if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  morphChildren(old, fresh);
  return old;
}

// A node is continued by the next one with the same tag and the same `data-key`.
function keyOf(node) {
  return `${node.nodeName} ${node.dataset?.key ?? ""}`;
}

function morphChildren(old, fresh) {
  const unused = new Map();
  for (const node of old.childNodes) {
    if (!unused.has(keyOf(node))) unused.set(keyOf(node), []);
    unused.get(keyOf(node)).push(node);
  }
  const wanted = [...fresh.childNodes].map((node) => {
    const present = unused.get(keyOf(node))?.shift();
    return present ? morph(present, node) : node;
  });
  for (const node of [...unused.values()].flat()) node.remove();
  wanted.forEach((node, number) => {
    // Text makes way, because an element that is moved loses its selection.
    while (old.childNodes[number] !== node && old.childNodes[number] instanceof Text) old.childNodes[number].remove();
    if (old.childNodes[number] !== node) old.insertBefore(node, old.childNodes[number] ?? null);
  });
}

function showParts(parts) {
  const focused = document.activeElement;
  for (const [id, html] of Object.entries(stale.hidden ? parts : { state: lastState, ...parts })) {
    const fresh = document.createElement("template"); // runs and loads nothing
    fresh.innerHTML = html; // the server has escaped every text
    const part = document.getElementById(id);
    if (part) morphChildren(part, fresh.content); // another version may have other parts
  }
  if (focused !== document.activeElement) focused?.focus({ preventScroll: true }); // it was moved
  filterShards();
  stale.hidden = true;
  const { state, agent } = document.querySelector("#agent b").dataset;
  document.title = `${state} ${main.dataset.fleet}`;
  if (agent !== main.dataset.agent) location.reload(); // another version, or other shards
}

// --- without news ---

// `endText` explains an end that was expected. It is empty for any other.
function showStale(endText = "") {
  const word = endText ? "ENDED" : "NO NEWS";
  const since = document.querySelector("#agent time").textContent;
  const text = endText || `No news from the agent since ${since}. What you see may be out of date.`;
  const state = document.querySelector("#state .state");
  if (stale.hidden) {
    lastState = state.parentElement.innerHTML;
    const last = document.createElement("p");
    last.className = "note";
    last.textContent = `Last known: ${state.querySelector("h1").textContent}`;
    state.after(last);
    state.querySelector(".lasted")?.remove();
  }
  if (stale.textContent !== text) stale.textContent = text; // a screen reader reads each change
  stale.className = endText ? "ended" : "";
  stale.hidden = false;
  state.className = "state s-unknown";
  Object.assign(state.querySelector(".badge"), { className: "badge s-unknown", textContent: word });
  state.querySelector("h1").textContent = endText ? "This page is no longer updated" : "The state of the chat is not known";
  document.title = `${word} ${main.dataset.fleet}`;
  if (endText) for (const link of main.querySelectorAll("a[href]")) link.removeAttribute("href");
}

// --- the worker ---

function expectMessage() {
  clearTimeout(workerTimer);
  workerTimer = setTimeout(showStale, WORKER_SILENT_MS);
}

function receive({ data }) {
  if (data.isStale) {
    clearTimeout(workerTimer);
    showStale(data.endText);
    return;
  }
  if (data.parts) showParts(data.parts);
  expectMessage();
}

function connect() {
  disconnect?.();
  expectMessage();
  // The name keeps the tabs of a restarted agent from sharing the script of its earlier version.
  const worker = new (window.SharedWorker ?? Worker)(`stream.js?span=${main.dataset.span}`, { name: main.dataset.agent });
  const port = worker.port ?? worker;
  port.onmessage = receive;
  worker.onerror = () => setTimeout(connect, RETRY_MS);
  disconnect = () => {
    port.onmessage = worker.onerror = null;
    if (worker.port) port.postMessage("leave");
    else worker.terminate();
  };
}

// A browser may suspend a tab, which then keeps its title.
document.addEventListener("freeze", () => {
  disconnect();
  showStale();
});
document.addEventListener("resume", connect);
addEventListener("pagehide", () => disconnect());
addEventListener("pageshow", (event) => event.persisted && location.reload());

// --- controls ---

function filterShards() {
  const wanted = document.getElementById("filter")?.value.trim().toLowerCase() ?? "";
  for (const row of document.querySelectorAll("tr[data-shard]")) row.hidden = !row.cells[0].textContent.includes(wanted);
}

function copyCommand(event) {
  const command = event.target.closest("button.copy")?.previousElementSibling;
  if (!command) return;
  getSelection().selectAllChildren(command);
  document.execCommand("copy"); // `navigator.clipboard` exists only with HTTPS or on this machine
}

main.addEventListener("input", filterShards);
main.addEventListener("click", copyCommand);
connect();
