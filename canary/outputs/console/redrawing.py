"""Redraws a picture in the terminal while events arrive: the live screen, or a running spot check."""

from collections.abc import AsyncIterable, Callable
from dataclasses import dataclass
from functools import partial

import trio
from rich.console import Console, ConsoleDimensions, RenderableType
from rich.live import Live
from rich.text import Text

from canary.events import Event
from canary.supervision import isolated, keep_running

SCREEN_PART = "live screen"
"""The name under which a bug in the screen is reported."""

REFRESH_S = 0.25
"""Seconds between two pictures."""

Picture = Callable[[int, int], RenderableType]
"""Draws the current picture. The arguments are the numbers of columns and of lines."""


async def show_live(
    events: AsyncIterable[Event],
    observe: Callable[[Event], None],
    picture: Picture,
    console: Console,
    transient: bool = False,
) -> None:
    """Pass each event to `observe`, and redraw the terminal four times a second, until `events` ends.

    `picture` returns what to draw, given the numbers of columns and lines. With `transient`, the last picture is removed. A
    thread writes to the terminal, so a terminal that accepts no output (Ctrl-S, a slow line) does not delay the caller.
    A bug costs one event or one picture. The OSError of a closed terminal propagates.
    """
    live = Live(console=console, auto_refresh=False, vertical_overflow="crop", transient=transient)
    drawing = _Drawing(picture, live, console.size)
    confined = isolated(SCREEN_PART, fatal=(OSError,))
    with live:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(keep_running, SCREEN_PART, drawing.keep_drawing, fatal=(OSError,)))
            async for event in events:
                try:
                    observe(event)
                except Exception:
                    with confined:  # entered only now, because it would cost time for each event
                        raise
            nursery.cancel_scope.cancel()
        with confined:
            drawing.show(drawing.next_picture())


@dataclass(slots=True)
class _Drawing:
    picture: Picture
    live: Live
    size: ConsoleDimensions
    """The size of the terminal when the last picture was drawn."""

    async def keep_drawing(self) -> None:
        while True:
            await trio.to_thread.run_sync(self.show, self.next_picture())
            await trio.sleep(REFRESH_S)

    def next_picture(self) -> RenderableType:
        with isolated(SCREEN_PART):
            return self.picture(self.live.console.width, self.live.console.height)
        # The previous picture must not stay, because it may show a healthy chat.
        return Text(
            "UNKNOWN  A bug in canary prevents this screen. Run `canary status` instead.", "bold yellow"
        )

    def show(self, drawn: RenderableType) -> None:
        console = self.live.console
        if console.size != self.size:
            # A terminal that is resized wraps the last picture anew, so its lines can no longer be found and replaced.
            self.size = console.size
            console.clear()
        self.live.update(drawn, refresh=True)
