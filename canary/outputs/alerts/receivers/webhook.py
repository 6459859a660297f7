"""Sends signed JSON to a webhook, as the Standard Webhooks specification describes.

The specification is `spec/standard-webhooks.md` in github.com/standard-webhooks/standard-webhooks.
"""

import base64
import hmac
import re
import time
from hashlib import blake2b
from typing import Annotated, Any, ClassVar, Literal

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

from canary.config import Destination, Secret
from canary.config.headers import read_headers
from canary.config.table import Table
from canary.functions import TEXT
from canary.outputs.alerts.attempt import AttemptResult, HttpRequest, Status
from canary.outputs.alerts.notifications import Notification, Stage, iso_time
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.receiver import REPEAT_KEY, Receiver, read_repeat, secret_keys, url_keys
from canary.outputs.briefing import Briefing
from canary.outputs.briefing.advice import Advice
from canary.outputs.briefing.rows import BriefingRow

FINAL: dict[int, Status] = {410: "gone"}
"""HTTP statuses after which nothing is retried.

The specification ("Delivery success and failure") has only this one.
"""

SIGNATURE_HEADERS = ("webhook-id", "webhook-timestamp", "webhook-signature")

SIGNING_BYTES_MIN = 24
"""The minimum length of a webhook's signing key, from the Standard Webhooks specification."""

SIGNING_KEYS_MAX = 2
"""The maximum number of signing keys at a time: a new one, and the old one until every receiver has the new
one.
"""


class Webhook(Receiver):
    about = "Canary posts each alert as JSON to a server of yours, signed as Standard Webhooks specifies."
    keys: ClassVar = {
        **url_keys("The URL that gets the messages."),
        **secret_keys(
            "secret",
            "the key with which messages are signed; during a change of keys the new and the old one",
        ),
        "headers.NAME": "An HTTP header for every request. If the value is a secret, name the variable or "
        'file that contains it: `Authorization_env = "TOKEN"` or `Authorization_file = "token"`.',
        **REPEAT_KEY,
    }

    @staticmethod
    def read(table: Table) -> Destination:
        secret = table.secret("secret", _signing_key)
        url, headers = table.url_or_secret("url"), read_headers(table.section("headers"), SIGNATURE_HEADERS)
        return Destination(table.key, "webhook", (url,), secret, repeat_s=read_repeat(table), headers=headers)

    def identity(self, address: Secret) -> str:
        # A header may select the tenant or the team.
        headers = sorted(
            f"{name.lower()}: {value.reveal()}" for name, value in self.destination.headers.items()
        )
        return "\n".join([super().identity(address), *headers])

    async def send(self, address: Secret, due: DueNotification) -> AttemptResult:
        return await self.around.sender.send(webhook_request(self.destination, address, due))


def _signing_key(text: str) -> str:
    # One or two keys of the Standard Webhooks specification, on lines of their own: base64, with or without
    # the prefix `whsec_` and the padding.
    keys = text.split()
    if len(keys) > SIGNING_KEYS_MAX:
        raise ValueError(
            f"must contain at most {SIGNING_KEYS_MAX} keys, one on each line: the new and the old one"
        )
    for coded in (key.removeprefix("whsec_").rstrip("=") for key in keys):
        is_base64 = re.fullmatch(r"[A-Za-z0-9+/]+", coded) and len(coded) % 4 != 1
        if not is_base64 or len(coded) * 3 // 4 < SIGNING_BYTES_MIN:
            remedy = 'make one with: echo "whsec_$(openssl rand -base64 32)"'
            raise ValueError(f"must be at least {SIGNING_BYTES_MIN} bytes in base64; {remedy}")
    return text


def webhook_request(destination: Destination, url: Secret, due: DueNotification) -> HttpRequest:
    """Return the signed HTTP request that sends a notification, `due`, to the webhook at `url`.

    `destination` contains the key for the signature, and further headers.
    """
    assert destination.secret is not None
    body = webhook_body(due.notice, due.stage)
    signed = webhook_headers(body, destination.secret.reveal(), due.notice.name, time.time())
    added = {name: value.reveal() for name, value in destination.headers.items()}
    headers = {"Content-Type": "application/json"} | signed | added
    return HttpRequest(url.reveal(), body, headers, final=FINAL)


class WebhookBriefing(Struct):
    """The measured rows of an incident, and what follows from them."""

    rows: tuple[BriefingRow, ...]
    leading: Annotated[str, Meta(description="The name of the row in `summary`. Empty if no row fails.")]
    nodes: Annotated[tuple[str, ...], Meta(description="The nodes to which the failure is limited.")]
    where: str
    changed: str
    next_step: str
    advice: Advice | None


class WebhookData(Struct):
    """The details in a webhook message: a failure of the chat, a fault of the agent itself, or a test."""

    fleet: str
    agent: Annotated[
        str,
        Meta(
            description=(
                "The regions of the agent that sent the first message about the subject, "
                "separated by commas. With `subject`, it is the same in all messages about one failure."
            )
        ),
    ]
    subject: Annotated[
        str,
        Meta(
            description=(
                "The id of the incident, which is the same in all messages about it and unique for an "
                "agent; `blind` or `clock`; a name for an agent that does not answer; or the id of a test."
            )
        ),
    ]
    kind: Annotated[
        str,
        Meta(
            description=(
                "The gravest kind of failure of the incident, such as `undelivered`; otherwise `blind`, "
                "`clock`, `agent` or `test`."
            )
        ),
    ]
    also: Annotated[
        tuple[str, ...], Meta(description="The other kinds of failure that belong to the incident.")
    ]
    shards: tuple[str, ...]
    summary: Annotated[str, Meta(description="One line: the shards, what users suffer, and since when.")]
    description: Annotated[
        str,
        Meta(
            description="One line: the measured rows, where it fails, what changed, the next step and, if "
            "`traces` is empty, the command that shows an example trace."
        ),
    ]
    scope: Annotated[tuple[str, ...], Meta(description="Where the failure is: one text for each fault.")]
    reach: Annotated[
        float | None,
        Meta(
            description=(
                "Share of the messages since the onset that arrived in time; "
                "null if the failure is not about arrival."
            )
        ),
    ]
    onset: Annotated[str, Meta(description="When it began, RFC 3339 in UTC.")]
    resolved: Annotated[
        str | None, Meta(description="When it ended, RFC 3339 in UTC; null while it is open.")
    ]
    traces: Annotated[
        tuple[str, ...], Meta(description="URLs of example traces. Empty while no collector receives traces.")
    ]
    runbook: Annotated[
        str | None,
        Meta(description="URL of the instructions for this kind of failure; null if none is configured."),
    ]
    live_page: Annotated[
        str | None, Meta(description="URL of the agent's live page; null if it has none for other machines.")
    ] = None
    function: Annotated[
        str | UnsetType,
        Meta(
            description="The function that fails, such as `typing`. Absent unless it is one that is probed."
        ),
    ] = UNSET
    is_ticket: Annotated[
        bool | UnsetType,
        Meta(description="True if the failure is to wake no one. Present if true, and with `function`."),
    ] = UNSET
    functions: Annotated[
        tuple[str, ...] | UnsetType,
        Meta(
            description="All functions that the incident lists, `function` first. "
            "Present only with `function`."
        ),
    ] = UNSET
    users: Annotated[
        tuple[str, ...] | UnsetType,
        Meta(
            description="The test accounts that fail. Present only if the failure follows users, and no node."
        ),
    ] = UNSET
    is_recovering: Annotated[
        bool | UnsetType,
        Meta(description="True if the failure has stopped and the incident is still open. Else absent."),
    ] = UNSET
    last_failure: Annotated[
        str | UnsetType,
        Meta(description="When the last failure was, RFC 3339 in UTC. Present when the failure has stopped."),
    ] = UNSET
    seen_from: Annotated[
        tuple[str, ...] | UnsetType,
        Meta(description="The agents whose figures the message has. Absent if that is only `agent`."),
    ] = UNSET
    unobserved: Annotated[
        str | UnsetType,
        Meta(
            description="Present if the incident is closed, although no test has shown a repair. "
            "`moved`: new sessions may be on other nodes. `restarted`: the agent has closed the failing ones."
            " `untested`: a test that has failed could not be repeated."
        ),
    ] = UNSET
    failed_traces: Annotated[
        str | UnsetType,
        Meta(description="URL of Jaeger's search for the failed traces. Absent if there is none."),
    ] = UNSET
    compare: Annotated[
        str | UnsetType,
        Meta(description="URL at which Jaeger compares a failed trace with a healthy one. May be absent."),
    ] = UNSET
    briefing: Annotated[
        WebhookBriefing | UnsetType,
        Meta(description="What `description` shows of an incident, as values. Absent for other subjects."),
    ] = UNSET


class WebhookMessage(Struct):
    """The JSON body of a webhook request that reports a failure, a change of it, or its end."""

    type: Annotated[
        Literal[
            "incident.opened",
            "incident.updated",
            "incident.resolved",
            "blind.opened",
            "blind.updated",
            "blind.resolved",
            "clock.opened",
            "clock.resolved",
            "test",
            "incident.reminder",
            "blind.reminder",
            "clock.reminder",
            "agent.opened",
            "agent.reminder",
            "agent.resolved",
        ],
        Meta(
            description=(
                "`blind` means that a problem of the agent itself keeps it from judging, `clock` that the "
                "clock of its machine is wrong by seconds, `agent` that another agent does not answer. "
                "`incident.opened` is sent again if the incident pages again. "
                "A `reminder` is sent only with `repeat`."
            )
        ),
    ]
    timestamp: Annotated[
        str, Meta(description="When this state began or this reminder was due, RFC 3339 in UTC.")
    ]
    data: WebhookData


def _briefing_data(brief: Briefing) -> WebhookBriefing:
    texts = brief.where, brief.changed, brief.next_step
    return WebhookBriefing(brief.rows, brief.leading, brief.place.nodes, *texts, brief.advice)


def webhook_body(notice: Notification, stage: Stage) -> bytes:
    """Return a notification as the JSON body of a webhook request.

    `stage` says whether the failure has begun, changed or ended.
    """
    data = WebhookData(
        fleet=notice.origin.fleet,
        agent=notice.origin.agent,
        subject=notice.subject,
        kind=notice.kind,
        also=notice.also,
        shards=notice.shards,
        summary=notice.summary,
        description=notice.description,
        scope=notice.scope,
        reach=None if notice.reach is None else round(notice.reach, 4),
        onset=iso_time(notice.since_wall),
        resolved=None if notice.resolved_wall is None else iso_time(notice.resolved_wall),
        traces=notice.traces,
        runbook=notice.runbook or None,
        live_page=notice.origin.live_page or None,
        failed_traces=notice.jaeger.search or UNSET,
        compare=notice.jaeger.compare or UNSET,
    )
    if notice.is_ticket or notice.function != TEXT:
        data.is_ticket = notice.is_ticket
    if notice.function != TEXT:
        data.function = notice.function
        data.functions = notice.incident.functions if notice.incident else (notice.function,)
    if notice.incident and notice.incident.users:
        data.users = notice.incident.users.names
    if notice.incident and notice.incident.closed_in_doubt:
        data.unobserved = notice.incident.closed_in_doubt.value
    if notice.incident and notice.brief:
        data.briefing = _briefing_data(notice.brief)
    if notice.is_recovering:
        data.is_recovering = True
    if notice.incident and not notice.incident.is_failing and notice.incident.last_failure_wall:
        data.last_failure = iso_time(notice.incident.last_failure_wall)
    if set(notice.seen_from) - {notice.origin.agent}:
        data.seen_from = notice.seen_from
    about: Any = "test" if notice.about == "test" else f"{notice.about}.{stage}"
    return msgspec.json.encode(WebhookMessage(about, iso_time(notice.at_wall), data))


def webhook_headers(body: bytes, secret: str, name: str, now_wall: float) -> dict[str, str]:
    """Return the headers of a webhook request, with the id, the time and the signatures of the message.

    Args:
        secret: one key, or several with blanks or line ends between them. Each gives one signature.
        name: identifies the message, and must be the same in every attempt to send it.
    """
    message = f"msg_{blake2b(name.encode(), digest_size=16).hexdigest()}"
    signed = f"{message}.{now_wall:.0f}.".encode() + body
    digests = [hmac.digest(webhook_key(key), signed, "sha256") for key in secret.split()]
    return {
        "webhook-id": message,
        "webhook-timestamp": f"{now_wall:.0f}",
        "webhook-signature": " ".join(f"v1,{base64.b64encode(digest).decode()}" for digest in digests),
    }


def webhook_key(secret: str) -> bytes:
    """Decode the key that signs webhook requests.

    `secret` is the key in base64, with or without the prefix `whsec_` and padding.
    """
    return base64.b64decode(secret.removeprefix("whsec_") + "==")  # b64decode ignores surplus padding
