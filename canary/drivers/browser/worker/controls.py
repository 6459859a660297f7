"""Reads the fields and buttons of a page, and decides from their English names what each is for."""

import re
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from importlib.resources import files

from playwright.async_api import Error, Frame, JSHandle, Page

FIELDS = files(__package__).joinpath("fields.js").read_text()

NOTE_LIVE = """
for (const name of ["WebSocket", "EventSource"]) {
  window[name] = new Proxy(window[name], {
    construct: (...call) => ((window.canaryIsLive = true), Reflect.construct(...call)),
  });
}"""
"""Marks the frames that open a live connection. Playwright does not name the frame of a websocket."""

OTHER_FORM = (
    "reviews?|ratings?|comments?|feedback|contact|enquiry|inquiry|newsletter|subscribe|survey|guestbook"
    "|checkout|coupon|gift|ticket"
)
"""The words of a form that is no part of a chat. Nothing is typed into it."""

PURPOSES = {
    "other": f"{OTHER_FORM}|search|filter|subject|phone|(leave|quit|away|status|commit) message",
    "message": "messages?|msg|say|compose|composer|chat ?(input|box|text)",
    "room": "rooms?|channels?|roomname",
    "nick": "nick|nickname",
    "account": "user|username|userid|login|e ?mail|jid|xmpp address",
    "name": "name|handle|author|alias|displayname",
}
"""What a field is for -> the words that show it. The first row that fits decides."""

ASKS_FOR_NAME = "nick|nickname|user ?name|(your|a|display) name|^ *name"
"""The words of a caption that asks for the user's name."""

CHAT = r"\w*chat\w*|conversation|messenger|composer"


def has_word(words: str, text: str) -> bool:
    """Return whether the pattern `words` matches whole words of a text, or of names such as `chatInput`."""
    plain = re.sub(r"[\W\d_]+|(?<=[a-z])(?=[A-Z])", " ", text)
    return re.search(rf"\b({words})\b", plain, re.IGNORECASE) is not None


@dataclass(eq=False)
class Control:
    """A field or a button. Its texts come from the page, so they must not reach an alert."""

    frame: Frame
    listing: JSHandle
    """The result of `fields.js` in that frame."""
    index: int
    selectors: list[str]
    """The best first. They may match other elements too."""
    kind: str
    """`button`, `password`, `email` or `text`."""
    label: str
    """What a user reads on it or next to it."""
    caption: str
    """The heading above a field. It may be that of the whole chat."""
    names: str
    classes: str
    form: int
    """The number of its form in the frame, or -1."""
    form_words: str
    ancestor_words: str
    page_words: str
    is_live: bool
    """Whether its frame has a websocket or an event stream, or polls."""

    @property
    def words(self) -> str:
        return f"{self.label} {self.names}".strip() or self.classes

    @cached_property
    def purpose(self) -> str:
        """A key of `PURPOSES`, `button`, `password` or `unknown`."""
        if has_word(OTHER_FORM, self.form_words):
            return "other"
        if self.kind != "text":
            return "account" if self.kind == "email" else self.kind
        unnamed = "name" if not self.label and has_word(ASKS_FOR_NAME, self.caption) else "unknown"
        return next((name for name, words in PURPOSES.items() if has_word(words, self.words)), unnamed)

    def shares_form(self, other: Control) -> bool:
        return self.frame is other.frame and self.form == other.form

    async def selector(self, taken: Collection[str] = (), changing: Collection[str] = ()) -> str:
        """Return the best selector with which a step finds this element. Raises Playwright's Error.

        It is none of `taken`, and has none of the texts `changing`, which differ from page to page.
        """
        frames = self.frame.page.frames
        earlier = frames[: frames.index(self.frame)] if self.frame in frames else []
        for selector in self.selectors:
            if selector not in taken and not any(text in selector for text in changing):
                elsewhere = [await one.locator(selector).filter(visible=True).count() for one in earlier]
                if not any(elsewhere) and await self._matches(selector) == [True]:
                    return selector
        tag = self.selectors[-1]
        matches = await self._matches(tag)
        return f"{tag}:visible >> nth={matches.index(True)}" if True in matches else tag

    async def _matches(self, selector: str) -> list[bool]:
        """Return for each visible match in the frame whether it is this element."""
        is_this = "(all, [listing, index]) => all.map((one) => one === listing.elements[index])"
        matches = self.frame.locator(selector).filter(visible=True)
        return list(await matches.evaluate_all(is_this, [self.listing, self.index]))


async def read_controls(page: Page) -> list[Control]:
    """Return what a user can use now, in the page and in its visible frames."""
    controls: list[Control] = []
    for frame in page.frames:
        with suppress(Error):  # the frame is navigating
            if frame.parent_frame is None or (frame.url and await (await frame.frame_element()).is_visible()):
                listing = await frame.evaluate_handle(FIELDS)
                listed = await listing.evaluate("listing => listing.controls")
                controls += [Control(frame, listing, index, **one) for index, one in enumerate(listed)]
    return controls


def possible_boxes(controls: Sequence[Control]) -> list[Control]:
    """Return the fields that may be a chat's box, the most likely last."""

    def is_in_other_form(field: Control) -> bool:
        # A form that also asks for an address or a password is one for contact or for a login.
        others = (one for one in controls if one.form >= 0 and one.shares_form(field))
        return any(
            one.kind in ("email", "password") or has_word("e ?mail|subject", one.words) for one in others
        )

    fields = [one for one in controls if one.purpose in ("message", "unknown") and not is_in_other_form(one)]
    return sorted(fields, key=lambda field: _signs(field, fields))


def certain_box(controls: Sequence[Control]) -> Control | None:
    """Return the field that has at least two signs of a chat's box, and more than any other field."""
    fields = possible_boxes(controls)
    *_, second, best = 0, 0, *(_signs(field, fields) for field in fields)
    return fields[-1] if best >= 2 and best > second else None


def _signs(field: Control, fields: Sequence[Control]) -> int:
    """Count the signs of a chat's box: its name, a chat around it, and a live connection."""
    is_named = field.purpose == "message"
    # The title of a page says little about one of several fields, or about one with another label.
    stands_for_page = len(fields) == 1 and (is_named or not field.label)
    around = f"{field.words} {field.classes} {field.ancestor_words} {field.page_words * stands_for_page}"
    return is_named + has_word(CHAT, around) + field.is_live


def button_for(words: str, controls: Sequence[Control], field: Control | None = None) -> Control | None:
    """Return a button with one of these words. With `field`, it is in the same form as that."""
    buttons = [one for one in controls if one.purpose == "button" and has_word(words, one.words)]
    return next((one for one in buttons if field is None or one.shares_form(field)), None)
