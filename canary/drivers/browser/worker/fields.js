// Lists the fields and buttons that a user can use now, in the order of the document.
() => {
  const BUTTONS = "button, input[type=submit], input[type=button], [role=button]";
  const TEXT_TYPES = ["text", "email", "password"];

  function isUsable(element) {
    if (element.disabled || element.readOnly || !element.checkVisibility()) return false;
    element.scrollIntoView({ block: "center", behavior: "instant" });
    const { x, y, width, height } = element.getBoundingClientRect();
    const topmost = document.elementFromPoint(x + width / 2, y + height / 2);
    return element.contains(topmost) || topmost?.localName === "label";
  }

  function selectorOf(element) {
    const tag = element.localName;
    const attributes = ["name", "placeholder", "aria-label", "type"].filter((name) =>
      /^[^'\\\n]+$/.test(element.getAttribute(name) ?? ""),
    );
    const candidates = [
      ...(/^[a-z_-]+$/i.test(element.id) ? [`#${element.id}`] : []), // other ids are often generated
      ...attributes.map((name) => `${tag}[${name}='${element.getAttribute(name)}']`),
      ...[...element.classList].map((name) => `${tag}.${CSS.escape(name)}`),
      tag,
    ];
    const unique = candidates.find((selector) => document.querySelectorAll(selector).length === 1);
    return unique ?? `${tag} >> nth=${[...document.querySelectorAll(tag)].indexOf(element)}`;
  }

  function wordsOf(element) {
    const label = element.matches(BUTTONS) ? element.innerText || element.value : element.labels?.[0]?.innerText;
    const type = element.type === "email" ? "email" : "";
    return [element.id, element.name, element.placeholder, element.ariaLabel, label, type].join(" ");
  }

  return [...document.querySelectorAll(`input, textarea, [contenteditable=true], ${BUTTONS}`)]
    .filter((one) => one.localName !== "input" || one.matches(BUTTONS) || TEXT_TYPES.includes(one.type))
    .filter((one) => (one.matches(BUTTONS) && one.disabled ? one.checkVisibility() : isUsable(one)))
    .map((one) => ({
      selector: selectorOf(one),
      kind: one.matches(BUTTONS) ? "button" : one.type === "password" ? "password" : "text",
      words: wordsOf(one).trim() || one.className,
    }));
}
