"""Keeps a ticket open for each shard that has people in the rooms of its heartbeats."""

from collections.abc import Sequence

from msgspec.structs import replace

from canary.events import Kind, PeopleFound
from canary.judge.incident.course.phases import as_resolved
from canary.judge.incident.first_record import new_ticket
from canary.judge.incident.joiner import FailureJoiner
from canary.lists import short_list_text

NAMED_MAX = 6
PEOPLE_REMEDY = "give canary a room without people, or write `allow_people = true` in the shard"


class PeopleTickets:
    """Pass each `PeopleFound` to `observe`."""

    def __init__(self, joiner: FailureJoiner) -> None:
        self._joiner = joiner
        self.tickets = {failure.shards[0]: failure for failure in joiner.failures if failure.people}
        """By shard."""

    @property
    def held_shards(self) -> list[str]:
        """The shards on which the agent sends nothing."""
        return [shard for shard, one in self.tickets.items() if one.people and one.people.holds_heartbeats]

    def observe(self, fact: PeopleFound) -> None:
        wall = fact.at + self._joiner.wall_offset_s
        before = self.tickets.pop(fact.shard, None)
        if before is None and fact.people is None:
            return
        ticket = before or new_ticket(self._joiner.new_id, Kind.UNMEASURED, fact.shard, wall, wall)
        ticket = replace(ticket, counted_wall=wall, last_failure_wall=wall)
        if fact.people is None:
            self._joiner.report(as_resolved(ticket, wall), "the people have left, or are allowed now")
            return
        self.tickets[fact.shard] = replace(ticket, people=fact.people)
        news = "" if fact.people == ticket.people else f"people in the rooms: {fact.people.count}"
        self._joiner.report(self.tickets[fact.shard], news)


def people_warning(shard: str, rooms: Sequence[str], names: Sequence[str], is_held: bool, cost: str) -> str:
    where = short_list_text([f"`{room}`" for room in rooms], NAMED_MAX)
    people = short_list_text(names, NAMED_MAX)
    problem = f"all test messages in {where} also reach {people}"
    if is_held:
        problem = f"nothing is sent or tested, because each test message in {where} would reach {people}"
    return f"canary: shard {shard}: {problem}; {PEOPLE_REMEDY}. {cost}".rstrip()
