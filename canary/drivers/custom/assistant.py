"""Asks the assistant of a described chat, and removes the conversations that the questions make."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any
from uuid import uuid4

import trio

from canary.bounded import put_bounded
from canary.drivers import Accepted, DriverError
from canary.drivers.custom.clients import Clients
from canary.drivers.custom.connections import Room
from canary.drivers.custom.description import PUBLIC, DescribedReply, DescribedStep, Description
from canary.drivers.custom.replies import AnswerReply, SessionReply
from canary.drivers.custom.steps.sending import Submission, require_taken
from canary.drivers.custom.templates import Values, placeholders
from canary.drivers.probes import Performed
from canary.events import Canary

CONVERSATIONS_MAX = 1000
"""So many conversations are remembered until they are removed, the newest ones."""

CONNECT_S = 1.0
"""A question waits this long at most for a connection that is opened before it."""

REMOVALS_MAX = 6
"""How often the removal of a conversation is tried: after its reply, and then in each sweep."""


@dataclass(slots=True)
class _Question:
    user: Canary
    room: Room
    removal: list[DescribedStep]
    """The steps that have yet to run."""
    values: dict[str, Any] = field(default_factory=dict)
    """`{uuid}`, and what the steps of the question have taken."""
    failed_removals: int = 0


def caveat_of(description: Description) -> str:
    """Return `Support.caveat` of the function `reply`."""
    reply = description.reply
    if reply is None or reply.in_answer or not (description.rooms or description.login_names_room):
        return ""
    own = {"uuid"}.union(*(step.take for step in reply.ask or description.send_steps))
    if all(own & {*placeholders(pattern)} for pattern in reply.patterns):
        return ""
    return "its patterns also fit the replies to other questions in the room"


class Assistant:
    """Pass each event on the session of a probe's user to `take_event`."""

    def __init__(self, description: Description, clients: Clients) -> None:
        self._description = description
        self._clients = clients
        self._replies: dict[str, SessionReply] = {}
        """The latest reply that each user expects on its session."""
        self._conversations: dict[str, _Question] = {}
        """Those that are not removed yet, by the id of the question."""

    def take_event(self, user: Canary, event: Any, at: float) -> None:
        if reply := self._replies.get(user.name):
            reply.take_event(event, at)

    async def ask(self, user: Canary, room: Room, question_id: str) -> Performed:
        """Ask the question once. Raises as `Driver.send`."""
        described = self._description.reply
        assert described is not None
        await self._connect_ahead(user, described.ask or self._description.send_steps)
        conversation = _Question(user, room, self._removal_steps(described))
        put_bounded(self._conversations, question_id, conversation, CONVERSATIONS_MAX)
        if described.in_answer:
            reply: SessionReply = AnswerReply(described)
        else:
            reply = self._replies[user.name] = SessionReply(described)
        try:
            run = self._run_ask if described.ask else self._run_send
            accepted, values = await run(described, conversation, reply)
        except BaseException:
            await reply.aclose()
            raise
        reply.begin(values)
        return Performed(accepted.at, accepted.node, accepted.build, reply=reply)

    async def _connect_ahead(self, user: Canary, steps: Sequence[DescribedStep]) -> None:
        # A user's client has an open connection, so opening one is no part of the reply's time.
        if steps[0].method:
            accounts = self._clients.accounts
            await accounts.connect_ahead(accounts.sender(user), steps[0], trio.current_time() + CONNECT_S)

    async def _run_send(
        self, described: DescribedReply, conversation: _Question, reply: SessionReply
    ) -> tuple[Accepted, Values]:
        user, room = conversation.user, conversation.room
        accepted, values = await self._clients.send_text(user, room, described.question, echo="")
        taken = [name for step in self._description.send_steps for name in step.take]
        conversation.values = {name: values[name] for name in (*taken, "uuid") if name in values}
        require_taken(self._description.send, values)
        conversation.values.setdefault("target", values["uuid"])
        return accepted, values

    async def _run_ask(
        self, described: DescribedReply, conversation: _Question, reply: SessionReply
    ) -> tuple[Accepted, Values]:
        def note_question(_: Values) -> None:
            reply.asked_at = trio.current_time()

        conversation.values["uuid"] = str(uuid4())
        for step in described.ask:
            is_streamed = step is described.ask[-1]
            submission = Submission(
                step,
                conversation.room,
                {**conversation.values, "text": described.question},
                step.event_ack,
                announce=note_question if "text" in step.placeholders else None,
                stream_to=reply.take_answer if is_streamed and isinstance(reply, AnswerReply) else None,
            )
            accepted, values = await self._clients.submit(conversation.user, submission)
            conversation.values |= {
                name: values[name] for name in step.take.keys() - PUBLIC if name in values
            }
            require_taken(step, values)
        return accepted, values

    def _removal_steps(self, described: DescribedReply) -> list[DescribedStep]:
        if not described.ask and not described.remove and self._description.deletes_by_id:
            return [self._description.events["delete"].step]
        return list(described.remove)

    async def remove(self, question_id: str) -> None:
        """Remove what a question has made. Raises as `Driver.send`; `remove_leftovers` then tries again."""
        conversation = self._conversations.get(question_id)
        if conversation is None:
            return
        try:
            while conversation.removal:
                step = conversation.removal[0]
                if not step.placeholders & self._untaken(conversation):  # else the question has failed before
                    submission = Submission(step, conversation.room, conversation.values, step.event_ack)
                    _, values = await self._clients.submit(conversation.user, submission)
                    conversation.values |= {name: values[name] for name in step.take if name in values}
                del conversation.removal[0]
        except DriverError:
            conversation.failed_removals += 1
            if conversation.failed_removals >= REMOVALS_MAX:
                self._conversations.pop(question_id, None)
            raise
        self._conversations.pop(question_id, None)

    def _untaken(self, conversation: _Question) -> set[str]:
        """Return the placeholders that the steps of a conversation should have given, and have not."""
        described = self._description.reply
        assert described is not None
        steps = (*(described.ask or self._description.send_steps), *described.remove)
        names = {"uuid"} if described.ask else {"uuid", "target"}
        return names.union(*(step.take for step in steps)) - conversation.values.keys()

    async def remove_leftovers(self) -> None:
        """Try each removal again that has failed. Raises the last error."""
        failure = None
        for question_id, conversation in list(self._conversations.items()):
            if conversation.failed_removals:
                try:
                    await self.remove(question_id)
                except DriverError as error:
                    failure = error
        if failure is not None:
            raise failure
