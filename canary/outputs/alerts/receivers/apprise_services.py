"""Turns the URLs of Apprise into its service objects: one for each recipient, with the settings for alerts.

Apprise's log and its errors may contain the URL, which is a secret, so neither is passed on.
"""

import logging
import re
from contextlib import suppress
from functools import lru_cache
from importlib import import_module
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from apprise import NotifyBase

UNUSABLE = "Apprise cannot use the URL; see https://github.com/caronc/apprise#supported-notifications"

NO_PAGERDUTY = 'use `kind = "pagerduty"` for PagerDuty, which keeps one alert for a failure and resolves it'

DEFAULTS = {"overflow": "truncate", "cto": "10", "rto": "30"}
"""Parameters for a URL that lacks them.

A service refuses a text that is too long in every attempt. Apprise's own timeouts are 4 s, for the connection
(`cto`) and for the answer (`rto`), after which a slow service would get the message again.
"""

BY_ALIAS = ("opsgenie", "jira")
BY_DEDUP = (
    "firehydrant",
    "goalert",
    "goalerts",
    "ilert",
    "incidentio",
    "opsimate",
    "opsimates",
    "pagertree",
    "signl4",
    "squadcast",
)
"""These open an alert for each message, unless the URL has `action=map`."""

ID_PARAMETERS = {
    **dict.fromkeys(BY_ALIAS, "alias"),
    **dict.fromkeys(BY_DEDUP, "dedup"),
    **dict.fromkeys(("splunk", "victorops"), "entity_id"),
}
"""The scheme of a service that opens and closes alerts -> the parameter that identifies an alert."""

LOW_PRIORITY = {
    **dict.fromkeys(
        (*BY_ALIAS, "squadcast"), "priority=5"
    ),  # Apprise sends `low` to Opsgenie as P1, the highest
    **dict.fromkeys(("firehydrant", "ilert"), "priority=low"),
    "pagertree": "urgency=low",
}
"""Scheme -> the parameter for an alert that is to wake no one."""

ALWAYS_WAKE = ("goalert", "goalerts", "incidentio", "signl4")
"""These get no priority, so a ticket would wake a person."""

ALIAS_PATHS = {"note": "/notes", "close": "/close", "acknowledge": "/acknowledge", "delete": ""}
"""Apprise's action -> the end of its path in the Alert API of Opsgenie and Jira."""

TEAMS_TEXT_MAX = 4000
"""Characters. Teams accepts 28 kB, and JSON may need six bytes for one. Apprise's own limit is 1000."""


class UnusableUrl(Exception):
    """Raised for a URL to which nothing can be sent. The text does not contain it."""


class AppriseTarget(NamedTuple):
    """A URL, or one of the recipients in it, such as a topic or a telephone number."""

    url: str
    recipient: str = ""
    """Empty for the whole URL."""

    @property
    def scheme(self) -> str:
        return _scheme_of(self.url)

    def __repr__(self) -> str:
        return "Target(********)"


def if_unchanged() -> suppress:
    """Guard a block that uses undocumented parts of Apprise. If an upgrade has changed them, the block ends.

    The alert must then still be sent, as Apprise would send it.
    """
    return suppress(AttributeError, ImportError, LookupError, TypeError)


def urls_in(text: str) -> list[str]:
    """Return the URLs in a text, at least one.

    White space, commas or semicolons separate them, and `#` begins a comment line.
    """
    urls: list[str] = []
    for word in re.sub(r"(?m)^\s*#.*", "", text).split():
        first, *others = re.split(r"([,;]+)(?=\w+://)", word.strip(",;"))
        urls.append(first)
        for separator, url in zip(others[::2], others[1::2], strict=True):
            is_link = "?" in urls[-1] and url.lower().startswith(("http:", "https:")) and not _settings(url)
            if is_link:  # in a parameter, as in ntfy's `actions=view,Open,https://example.com`
                urls[-1] += separator + url
            else:
                urls.append(url)
    return list(dict.fromkeys(filter(None, urls))) or [""]


@lru_cache(maxsize=16)
def targets_in(text: str) -> tuple[AppriseTarget, ...]:
    """Return the targets of all URLs in a text, at least one. A URL that cannot be used is one target."""
    return tuple(target for url in urls_in(text) for target in _targets_of(url))


def _targets_of(url: str) -> list[AppriseTarget]:
    whole = AppriseTarget(url)
    recipients = _settings(url).get("targets")
    if not isinstance(recipients, list) or len(recipients) < 2:
        return [whole]
    parts = [AppriseTarget(url, str(recipient)) for recipient in dict.fromkeys(recipients)]
    try:
        service = service_for(whole)
        part_services = [service_for(part) for part in parts]
    except UnusableUrl:
        return [whole]
    # The length of a service is its number of requests. Some send one for all recipients, or read other
    # settings from the path.
    has_same_requests = sum(len(part) for part in part_services) == len(service)
    has_same_account = all(part.url_identifier == service.url_identifier for part in part_services)
    return parts if has_same_requests and has_same_account else [whole]


def service_for(target: AppriseTarget, alert_id: str = "canary", is_mild: bool = False) -> NotifyBase:
    """Return the service that sends to a target.

    One that keeps alerts uses `alert_id`. Raises UnusableUrl.
    """
    url, scheme = target.url, target.scheme
    if scheme == "pagerduty":
        raise UnusableUrl(NO_PAGERDUTY)
    if scheme in ID_PARAMETERS:
        url += f"{'&' if '?' in url else '?'}{ID_PARAMETERS[scheme]}={alert_id}"
    if is_mild and scheme in LOW_PRIORITY:
        url += f"&{LOW_PRIORITY[scheme]}"
    if scheme in BY_DEDUP and "action=" not in url:
        url += "&action=map"
    if scheme in BY_ALIAS and "batch=" not in url:
        # Else each responder is a request, and those after the first are dropped as duplicates.
        url += "&batch=yes"
    settings = DEFAULTS | _settings(url)
    if target.recipient:
        settings["targets"] = [target.recipient]
    service = _instantiate(settings) if scheme else None
    if service is None:
        raise UnusableUrl(UNUSABLE)
    with if_unchanged():
        if scheme in BY_ALIAS:
            _address_by_alias(service, scheme)
        if is_teams(service):
            _show_whole_card(service)
    return service


def is_teams(service: NotifyBase) -> bool:
    return type(service).__name__ == "NotifyWorkflows"


def _show_whole_card(service: Any) -> None:
    """Raise Apprise's limit for Teams, and wrap the title, which a card would cut at the end of one line."""
    service.body_maxlen = TEAMS_TEXT_MAX
    build = service.gen_payload

    def build_wrapped(*arguments: Any, **message: Any) -> Any:
        payload = build(*arguments, **message)
        with if_unchanged():
            for block in payload["attachments"][0]["content"]["body"]:
                if block["type"] == "TextBlock":
                    block["wrap"] = service.wrap
        return payload

    if not service.template:
        service.gen_payload = build_wrapped


def skip_delivered(delivered: set[Any]) -> None:
    """Let the services in this context note each accepted request in `delivered`, and skip those in it."""
    # Apprise keeps this record only for the retries of one call, and has no public way to keep it longer.
    import_module("apprise.plugins.base")._delivery_tracker.set(delivered)


@lru_cache(maxsize=256)
def _scheme_of(url: str) -> str:
    return str(_settings(url).get("schema", ""))


def _settings(url: str) -> dict[str, Any]:
    """Return the arguments of the service of a URL. Empty if Apprise cannot read it."""
    from apprise.plugins import url_to_dict

    for library in ("apprise", "urllib3"):  # both log URLs
        logging.getLogger(library).propagate = False
    try:
        return url_to_dict(url) or {}  # type: ignore[no-untyped-call]
    except Exception:  # noqa: BLE001 - each service parses its own URLs
        return {}


def _instantiate(settings: dict[str, Any]) -> NotifyBase | None:
    import apprise

    asset = apprise.AppriseAsset(
        app_id="canary",
        app_desc="canary",
        image_url_mask="",  # else chats load Apprise's pictures
        image_url_logo="",
        http_redirects=False,
        async_mode=False,
    )
    try:
        return apprise.Apprise.instantiate(settings, asset)
    except Exception:  # noqa: BLE001 - each service checks its own arguments
        return None


def _address_by_alias(service: Any, scheme: str) -> None:
    """Make a service of Opsgenie or Jira find an open alert by its alias.

    Apprise uses the id of the request that created the alert, which is not the alert's. The service confirms
    such a call before it looks for the alert, so the alert would stay open without an error.
    """
    import requests

    alerts_urls = getattr(import_module(f"apprise.plugins.{scheme}"), f"{scheme.upper()}_API_LOOKUP")
    # All is read here, so that a changed attribute leaves the service as it is.
    alert_url = f"{alerts_urls[service.region_name]}/{service.alias}"
    actions = service.mapping if service.action == "map" else dict.fromkeys(service.mapping, service.action)
    author = {"source": service.app_desc} | ({"user": service.user} if service.user else {})
    key = {"Authorization": f"GenieKey {service.apikey}"}
    limits = {"verify": service.verify_certificate, "timeout": service.request_timeout}
    create, logger = service.send, service.logger

    def send(body: str, title: str, notify_type: str, **options: Any) -> bool:
        action = actions.get(notify_type)
        if action not in ALIAS_PATHS:
            return bool(create(body, title, notify_type, **options))
        url = f"{alert_url}{ALIAS_PATHS[action]}?identifierType=alias"
        method = requests.delete if action == "delete" else requests.post
        answer = method(url, json=author | {"note": body}, headers=key, allow_redirects=False, **limits)
        if answer.status_code not in (200, 202):
            logger.warning("error=%d.", answer.status_code)  # as `failure_of` reads it
        return answer.status_code in (200, 202)

    service.send = send
