// A worker that reads the agent's stream of updates, and passes them to the open tabs of the live page.
//
// It is a worker because a browser delays the timers of a hidden tab by up to a minute, and opens only six
// connections to one server. Each tab gets `{parts}` with the HTML that has changed, `{}` for any other sign of
// life, and `{isStale, endText}` when there is none.
"use strict";

const SILENT_MS = 1500; // three pulses
const UNCHANGED_MS = 6000; // six updates: the agent runs, but cannot render the page
const RECONNECT_MS = 10000; // a machine that has vanished does not close its connections
const RETRY_MS = 1000;

const tabs = new Set();
const parts = {};
let updates = 0;
let staleMessage = null; // null while the agent is not known to be silent
let endText = "";

function broadcast(message) {
  for (const tab of tabs) tab.postMessage(message);
}

function reportStale(hasEnded = false) {
  staleMessage = { isStale: true, endText: hasEnded ? endText : "" };
  broadcast(staleMessage);
}

// Returns a function that starts the timer again.
function watchdog(delayMs, expire) {
  let timer = setTimeout(expire, delayMs);
  return () => {
    clearTimeout(timer);
    timer = setTimeout(expire, delayMs);
  };
}

let connection = null;
const noteData = watchdog(SILENT_MS, () => staleMessage ?? reportStale());
const noteUpdate = watchdog(UNCHANGED_MS, () => staleMessage ?? reportStale());
const noteProgress = watchdog(RECONNECT_MS, () => connection.abort());

function handle(event) {
  const [, name, data] = event.match(/^event: (\S+)\ndata: (.*)$/s) ?? []; // a pulse is a comment
  if (name === "end-text") endText = JSON.parse(data);
  if (name === "stopping") reportStale(true);
  if (name !== "parts") return;
  const changed = JSON.parse(data);
  Object.assign(parts, changed);
  broadcast({ parts: staleMessage ? parts : changed }); // a tab may have joined meanwhile
  updates += 1;
  staleMessage = null;
  noteUpdate();
}

// Not an EventSource, which shows no progress while a large update comes over a slow network.
async function readStream() {
  connection = new AbortController();
  noteProgress();
  // Built from its parts, because `fetch` refuses a URL with a password.
  const url = new URL(`events${location.search}`, location.origin + location.pathname);
  const response = await fetch(url, { signal: connection.signal, cache: "no-store" });
  if (!response.ok) return;
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let unread = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    noteData();
    noteProgress();
    if (!staleMessage) broadcast({});
    const events = (unread + chunk.value).split("\n\n");
    unread = events.pop();
    events.forEach(handle);
  }
}

async function keepReading() {
  for (;;) {
    const updatesBefore = updates;
    await readStream().catch(() => {}); // the tabs show every failure alike
    const hasTimedOut = connection.signal.aborted;
    connection.abort();
    if (updates > updatesBefore) continue; // a proxy may close a stream that works
    reportStale(!hasTimedOut);
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

// A tab posts a message when it leaves.
function join(tab) {
  tabs.add(tab);
  tab.onmessage = () => tabs.delete(tab);
  tab.postMessage(staleMessage ?? (updates ? { parts } : {}));
}

if ("onconnect" in self) self.onconnect = (event) => join(event.ports[0]);
else join(self);
keepReading();
