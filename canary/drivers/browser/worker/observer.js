// Runs in each frame before the page's own scripts. It reports when the tag of a heartbeat becomes visible,
// when a text is submitted, each script error, and a regular tick.
({ prefix, word, pattern, tickMs }) => {
  const REPORTED_MAX = 2000;
  const HIDDEN_MS = 30000; // how long a hidden message is watched, because it may fade in
  const RECHECK_MS = 50;

  const tagPattern = new RegExp(pattern, "g");
  const reported = new Set();
  const hiddenSince = new Map();
  let recheck = null;

  const [{ debug }, { stringify }, { now }] = [console, JSON, Date]; // before the page can replace them
  const report = (observation) => debug(prefix + stringify({ ms: now(), ...observation }));
  const newTags = (text) =>
    (text.match(tagPattern) ?? []).map((tag) => tag.trim()).filter((tag) => !reported.has(tag));
  const wholeText = (element) => (element.localName === "textarea" ? element.value : element.textContent);

  function visibleText(element) {
    if (getComputedStyle(element).display === "contents" && element.parentElement) {
      return visibleText(element.parentElement); // it has no box of its own
    }
    if (!element.checkVisibility({ visibilityProperty: true })) return "";
    return element.localName === "textarea" ? element.value : (element.innerText ?? element.textContent);
  }

  function look(elements) {
    const tags = [];
    for (const element of elements) {
      const since = hiddenSince.get(element) ?? Date.now();
      hiddenSince.delete(element);
      if (!element?.isConnected || element.matches(":read-write:focus, :read-write:focus *")) continue;
      const text = wholeText(element);
      if (!text.includes(word) || !newTags(text).length) continue;
      for (const tag of newTags(visibleText(element))) {
        tags.push(tag);
        reported.add(tag);
      }
      if (newTags(text).length && Date.now() < since + HIDDEN_MS) hiddenSince.set(element, since);
    }
    while (reported.size > REPORTED_MAX) reported.delete(reported.values().next().value);
    if (tags.length) report({ tags });
    if (hiddenSince.size) recheck ??= setTimeout(lookAgain, RECHECK_MS);
  }

  function lookAgain() {
    recheck = null;
    look([...hiddenSince.keys()]);
  }

  const observer = new MutationObserver((changes) => {
    const nodes = changes.flatMap((one) => (one.type === "childList" ? [...one.addedNodes] : [one.target]));
    look(new Set(nodes.map((node) => (node.nodeType === Node.ELEMENT_NODE ? node : node.parentElement))));
  });
  const observe = (root) => observer.observe(root, { childList: true, characterData: true, subtree: true });
  observe(document);

  // An observer of the document sees neither shadow trees, nor a textarea that serves as the chat's log.
  const { attachShadow } = Element.prototype;
  Element.prototype.attachShadow = function (options) {
    const root = attachShadow.call(this, options);
    observe(root);
    return root;
  };
  const value = Object.getOwnPropertyDescriptor(HTMLTextAreaElement.prototype, "value");
  Object.defineProperty(HTMLTextAreaElement.prototype, "value", {
    ...value,
    set(text) {
      value.set.call(this, text);
      look([this]);
    },
  });

  for (const type of ["keydown", "mousedown"]) {
    addEventListener(type, (event) => event.isTrusted && report({ submitted: true }), true);
  }

  function reportError(error, url, line) {
    report({ error: [String(error?.name ?? "Error"), String(error?.message ?? error), url, Number(line)] });
  }
  addEventListener("error", (event) => reportError(event.error ?? event.message, event.filename, event.lineno));
  addEventListener("unhandledrejection", ({ reason }) => {
    const [, url = "", line = 0] = /^ +at .*?(https?:\S+):(\d+):\d+/m.exec(reason?.stack) ?? [];
    reportError(reason, url, line);
  });

  // A blinking caret would have the page painted twice a second.
  addEventListener("focusin", ({ target }) => target.style?.setProperty("caret-animation", "manual"), true);

  if (window === top) {
    report({ tick: true });
    setInterval(() => report({ tick: true }), tickMs);
  }
}
