"""Redraws a picture in the terminal while events arrive: the live screen, or a running spot check."""

from collections.abc import AsyncIterable, Callable
from dataclasses import dataclass, field
from functools import partial
from time import thread_time

import trio
from rich.console import Console, ConsoleDimensions, RenderableType
from rich.live import Live
from rich.text import Text

from canary.events import Alarm, Blind, Event, IncidentChanged
from canary.outputs.console.background import is_behind
from canary.supervision import isolated, keep_running

SCREEN_PART = "live screen"
"""The name under which a bug in the screen is reported."""

REFRESH_S, REFRESH_MAX_S = 0.25, 3.0
"""The shortest and the longest pause between two pictures."""
CORE_SHARE = 0.005
"""Within these limits, the pauses keep the drawing at this share of a core. It must not blind the agent."""
URGENT = (Alarm, Blind, IncidentChanged)
"""These events are drawn after the shortest pause."""

Picture = Callable[[int, int], RenderableType]
"""Draws the current picture. The arguments are the numbers of columns and of lines."""


async def show_live(
    events: AsyncIterable[Event],
    observe: Callable[[Event], None],
    picture: Picture,
    console: Console,
    transient: bool = False,
) -> None:
    """Pass each event to `observe`, and redraw the terminal until `events` ends.

    `picture` returns what to draw, given the numbers of columns and lines. With `transient`, the last picture
    is removed. A thread writes to the terminal, so a terminal that accepts no output (Ctrl-S, a slow line)
    does not delay the caller. A bug costs one event or one picture. The OSError of a closed terminal
    propagates.
    """
    live = Live(console=console, auto_refresh=False, vertical_overflow="crop", transient=transient)
    drawing = _Drawing(picture, live, console.size)
    confined = isolated(SCREEN_PART, fatal=(OSError,))
    with live:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(keep_running, SCREEN_PART, drawing.keep_drawing, fatal=(OSError,)))
            async for event in events:
                if isinstance(event, URGENT):
                    drawing.has_news.set()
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
    has_news: trio.Event = field(default_factory=trio.Event)

    async def keep_drawing(self) -> None:
        while True:
            self.has_news = trio.Event()
            began_s = thread_time()
            drawn = self.next_picture()
            cpu_s = thread_time() - began_s
            cpu_s += await trio.to_thread.run_sync(self.show, drawn)
            next_at = trio.current_time() + min(cpu_s / CORE_SHARE, REFRESH_MAX_S)
            await trio.sleep(REFRESH_S)
            while is_behind(self.live.console.file):  # noqa: ASYNC110 - a slow terminal would show old pictures
                await trio.sleep(REFRESH_S)
            with trio.move_on_at(next_at):
                await self.has_news.wait()

    def next_picture(self) -> RenderableType:
        with isolated(SCREEN_PART):
            return self.picture(self.live.console.width, self.live.console.height)
        # The previous picture must not stay, because it may show a healthy chat.
        return Text(
            "UNKNOWN  A bug in canary prevents this screen. Run `canary status` instead.", "bold yellow"
        )

    def show(self, drawn: RenderableType) -> float:
        """Write a picture to the terminal, and return the CPU time that this took, in seconds."""
        began_s = thread_time()
        console = self.live.console
        if console.size != self.size:
            # A terminal that is resized wraps the last picture anew, so its lines can no longer be found and
            # replaced.
            self.size = console.size
            console.clear()
        self.live.update(drawn, refresh=True)
        return thread_time() - began_s
