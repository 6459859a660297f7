"""The log of notifications.

It has what one address has last accepted about each failure, from which agent, and under which key.
Each agent lists its log in its status, and takes newer records from the logs of its peers. Only an accepted
message is listed. So a peer that dies, cannot reach the address or has other destinations takes no message
away.
"""

from collections.abc import Collection, Iterator
from itertools import chain

from msgspec.structs import replace

from canary.config import Secret
from canary.events import Incident
from canary.judge.incident.across_agents import are_one_incident
from canary.judge.incident.limit_to_shards import all_limited_to
from canary.outputs.alerts.fleet.absence import absence_subject, is_same_agent
from canary.outputs.alerts.fleet.last_message import after_message
from canary.outputs.alerts.fleet.link import FleetLink, SameCause
from canary.outputs.alerts.notifications import Notification
from canary.outputs.alerts.peers import alert_key, first_keys, keys_after, listed_keys
from canary.outputs.alerts.receiver import Receiver
from canary.outputs.alerts.standing import key_of_agent
from canary.outputs.status.agent_status import AgentStatus, AlertStatus
from canary.outputs.status.coordination import LastMessage, MessageStatus, Thread

ENDED_MAX, ENDED_S = 20, 7 * 86400.0
"""How many ends are listed for each address, and for how long.

An agent that was down finds there that it need not send one.
"""

LEFT_OPEN_MAX = 100
"""How many keys of alerts that were left open are remembered for each address."""


class NotificationLog:
    """The records of one address, by this agent's subjects.

    They are part of `AlertMemory`, under the name `cursor`.
    """

    def __init__(self, link: FleetLink, receiver: Receiver, address: Secret, cursor: str) -> None:
        self._answers, self._receiver, self._address = link.answers, receiver, address
        self._name = receiver.destination.name
        self.last = receiver.around.memory.messages.setdefault(cursor, {})
        self.open_keys = receiver.around.memory.open_keys.setdefault(cursor, {})
        self._left_open = receiver.around.memory.left_open.setdefault(cursor, [])
        self.open: set[str] = set()
        """The subjects that have not ended for this agent."""
        self.marked = ""
        """The subject about which this agent is about to send."""
        link.message_sources.append(self._listed_messages)
        link.alert_sources.append(self._listed_alerts)

    def resume(self, notice: Notification) -> None:
        """Continue a failure that an earlier run has sent, also if the journal has lost the record of it."""
        subject = notice.subject
        self.open.add(subject)
        if (last := self.last.get(subject)) is None:
            last = after_message(None, notice, "opened", notice.incident, notice.at_wall)
        if self._receiver.needs(self._address).keys and not last.key and not last.is_over:
            last = replace(last, key=self.open_keys.setdefault(subject, [alert_key(last.thread.name)])[-1])
        self.last[subject] = last

    def record(self, subject: str, message: LastMessage) -> None:
        if self.last.get(subject) == message:
            return
        self.last.pop(subject, None)  # `forget_ended` needs the order of the messages
        self.last[subject] = message
        self.note_key(subject, message.key)
        if message.key and message.is_over:
            self.open_keys[subject].remove(message.key)
        if message.is_left_open and message.key not in self._left_open:
            self._left_open[:] = [*self._left_open, message.key][-LEFT_OPEN_MAX:]

    def share_alert(self, earlier: str, subject: str) -> None:
        """Send the messages about `subject` under the open alert of `earlier`. The last of both ends it."""
        if (last := self.last.get(earlier)) and not last.is_over:
            self.record(subject, last)
            self.open.add(subject)

    def forget_ended(self, queued: Collection[str]) -> set[str]:
        """Forget the subjects that are not queued, but for the latest ends.

        Return the incidents that still need an end. After a start on a full disk, such an incident is in no
        queue until the journal has its events.
        """
        oldest_wall = self._answers.wall() - ENDED_S
        recent = {name: last for name, last in self.last.items() if last.sent_wall > oldest_wall}
        ends = [name for name, last in recent.items() if last.is_over]
        unended = {name for name, last in recent.items() if last.state is not None}
        for subject in self.last.keys() - {*queued, *unended, *ends[-ENDED_MAX:]}:
            del self.last[subject]
        for subject in self.open_keys.keys() - {*queued, *unended}:
            del self.open_keys[subject]
        return unended

    def _listed_messages(self) -> Iterator[MessageStatus]:
        destination = self._receiver.digest(self._address)
        for subject in dict.fromkeys([*self.last, *filter(None, [self.marked])]):
            last = self.last.get(subject)
            accepted = None if last is None or last.is_refused else last
            yield MessageStatus(destination, subject, accepted, is_marked=subject == self.marked)

    def _listed_alerts(self) -> Iterator[AlertStatus]:
        for subject, keys in self.open_keys.items():
            if keys and subject in self.open:
                name, last = f"{self._answers.own_id}/{subject}", self.last.get(subject)
                since_wall = last.sent_wall if last else self._answers.wall()
                yield AlertStatus(name, self._name, subject, keys[-1], since_wall)

    # --- keys ---

    def note_key(self, subject: str, key: str) -> None:
        """Record that an alert with this key may be open.

        A request that got no answer may have opened it too.
        """
        if key and key not in self.open_keys.setdefault(subject, []):
            self.open_keys[subject].append(key)

    def inherit_keys(self, subject: str, incident: Incident) -> None:
        """Note the keys under which peers have paged for this failure while they got no answer.

        They may have died since.
        """
        suffix = self._receiver.needs(self._address).common_suffix
        for other, key in listed_keys(self._answers.recent(for_s=ENDED_S), self._name, suffix):
            if are_one_incident(incident, other):
                self.note_key(subject, key)

    def left_open(self) -> set[str]:
        """Return the keys that no agent may resolve or use again. A person may not have resolved them yet."""
        of_peers = (message.last for _, message in self._of_peers())
        return {*self._left_open, *(last.key for last in of_peers if last and last.is_left_open)}

    def key_for_page(self, notice: Notification, same_cause: SameCause) -> str:
        """Return a key that no open alert of another failure has.

        A service wakes no one for a key that is open.
        """
        last, suffix = self.last.get(notice.subject), self._receiver.needs(self._address).common_suffix
        listed = list(listed_keys(self._answers.recent(for_s=ENDED_S), self._name, suffix))
        same = [one for status, other in same_cause for one in status.incidents if one.id == other.id]
        joined = [key for incident, key in listed if any(incident is other for other in same)]
        taken = {key for _, key in listed if key not in joined} | self.left_open()
        taken.update(key for name, keys in self.open_keys.items() if name != notice.subject for key in keys)
        if key := self._standing_key(notice, taken | {last.key} if last and not last.is_over else taken):
            return key
        if last and not last.is_over:
            keys = keys_after(last.key, suffix)
        elif notice.incident and suffix and self._answers.urls:
            tried = self.open_keys.get(notice.subject, [])
            keys = chain(joined, tried, first_keys(notice.incident, self._answers, suffix))
        else:
            own = alert_key(notice.thread)
            return next(keys_after(own, suffix)) if own in self.left_open() else own
        return next(key for key in keys if key not in taken)

    def _standing_key(self, notice: Notification, taken: Collection[str]) -> str:
        """Return the key that a run without this journal would use too, if the page is to have it."""
        standing = self._receiver.around.standing
        if not self._receiver.needs(self._address).standing_keys:
            return ""
        if standing is None:  # a container that is restarted again and again may have no journal either
            return key_of_agent(notice.origin, notice.subject) if notice.is_start_refused else ""
        unusable = self.left_open() if standing.is_first_run else taken
        return next((key for key in standing.keys_for(notice) if key not in unusable), "")

    def is_key_in_use(self, key: str) -> bool:
        """Return True if an incident with this key is open here or at a peer.

        That agent will end the alert.
        """
        suffix = self._receiver.needs(self._address).common_suffix
        own = [last.key for name, last in self.last.items() if name in self.open and not last.is_over]
        of_peers = [one for _, one in listed_keys(self._answers.recent(), self._name, suffix)]
        return bool(key) and key in (*own, *of_peers)

    # --- the logs of the peers ---

    def _of_peers(self) -> Iterator[tuple[AgentStatus, MessageStatus]]:
        destination = self._receiver.digest(self._address)
        for status in self._answers.recent():
            yield from ((status, one) for one in status.messages if one.destination == destination)

    def _about_same(
        self, notice: Notification, same_cause: SameCause
    ) -> Iterator[tuple[AgentStatus, MessageStatus]]:
        # Yields the peers' messages whose own subject is the same failure.
        for status, message in self._of_peers():
            subjects: set[str] = {other.id for its, other in same_cause if its is status}
            if (absent := notice.peer) is not None:
                subjects = {absence_subject(one.url) for one in status.peers if is_same_agent(one, absent)}
            if message.subject in subjects:
                yield status, message

    def in_thread(self, thread: Thread) -> Iterator[tuple[AgentStatus, Incident]]:
        messages = [(its, one) for its, one in self._of_peers() if one.last and one.last.thread == thread]
        for status in self._answers.recent():
            subjects = {one.subject for its, one in messages if its.id == status.id}
            about = [one for one in (*status.incidents, *status.ended_incidents) if one.id in subjects]
            yield from ((status, one) for one in all_limited_to(about, self._receiver.destination.shards))

    def threads_of(self, notice: Notification, same_cause: SameCause) -> set[Thread]:
        """Return the threads in which the peers have reported their records of `same_cause`."""
        return {message.last.thread for _, message in self._about_same(notice, same_cause) if message.last}

    def threads_apart_from(self, notice: Notification) -> set[Thread]:
        """Return the threads of the failures that this agent has separated from that of `notice`.

        These are all that are open and, for a ticket, each page: a ticket that outlasts a page must not keep
        it open.
        """
        return {
            last.thread
            for name, last in self.last.items()
            if name != notice.subject and (name in self.open or (notice.is_ticket and last.has_paged))
        }

    def adopt_newest(self, notice: Notification, same_cause: SameCause) -> None:
        """Take the newest message of the fleet about a failure as the last one."""
        last = self.last.get(notice.subject)
        if last is not None:
            last = self._newest_in_thread(last)
        if last is None or (last.is_over and not notice.over):
            taken = self.threads_apart_from(notice)
            listed = (message.last for _, message in self._about_same(notice, same_cause) if message.last)
            found = [self._newest_in_thread(one) for one in listed if one.thread not in taken]
            open_ones = [one for one in found if not one.is_over]
            ends = [one for one in found if one.is_over and one.sent_wall > notice.opened_wall]
            last = next(iter(open_ones), last or next(iter(ends), None))
        if last is not None:
            self.record(notice.subject, last)

    def _newest_in_thread(self, last: LastMessage) -> LastMessage:
        known = [last, *self.last.values(), *(message.last for _, message in self._of_peers())]
        in_thread = [one for one in known if one and one.thread == last.thread]
        return max(in_thread, key=lambda one: (one.number, one.is_over))

    def rivals(self, notice: Notification, same_cause: SameCause) -> list[str]:
        """Return the ids of peers that are about to report the same failure, or may choose the same key."""
        messages = list(self._about_same(notice, same_cause))
        if last := self.last.get(notice.subject):
            messages += [
                (its, one) for its, one in self._of_peers() if one.last and one.last.thread == last.thread
            ]
        elif self._receiver.needs(self._address).common_suffix:
            messages += [(its, one) for its, one in self._of_peers() if not one.last]
        answering = {status.id for status in self._answers.current()}
        return [status.id for status, message in messages if message.is_marked and status.id in answering]
