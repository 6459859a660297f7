"""The functions that the driver probes, and what each takes.

The shortest periods follow from `canary.drivers.matrix.limits`.
"""

from canary.capabilities import Support

HS_TOKEN, AS_TOKEN, ADMIN_TOKEN = "hs_token", "as_token", "admin_token"
SECRETS = {
    HS_TOKEN: (
        "The `hs_token` of the application service `canary`, "
        "through which the homeserver sends webhooks to the agent."
    ),
    AS_TOKEN: (
        "Its `as_token`. With it, canary ends the pause that Synapse makes after webhooks that no agent "
        "has received."
    ),
    ADMIN_TOKEN: (
        "The access token of a server administrator. With it, canary deletes the rooms and files that its "
        "probes create, and its old messages."
    ),
}

_MEMBERSHIP = Support(period_min_s=360)

SUPPORT = {
    "login": Support(period_min_s=2400),  # seven probers share one limit
    "connect": Support(),
    "channel_list": Support(),
    "history": Support(),
    "edit": Support(),
    "delete": Support(),
    "reaction": Support(),
    "thread": Support(),
    "read_marker": Support(),
    "unread_count": Support(),
    "typing": Support(),
    "presence": Support("`presence.enabled` must not be false", period_min_s=15),
    # A room remains in the database unless an administrator deletes it.
    "new_channel": Support(period_min_s=600),
    "direct_message": Support(),
    "member_added": _MEMBERSHIP,
    "member_removed": _MEMBERSHIP,
    "attachment": Support(),
    "search": Support("`enable_search` must not be false"),
    "catch_up": Support(),
    "idle_session": Support(),
    "push": Support(
        (
            "the agent's address, if it is private, must be in Synapse's `ip_range_whitelist`, "
            "which lets any user make Synapse call it"
        ),
        needs_listener=True,
    ),
    "webhook": Support(
        "an application service for the agent must be in Synapse's `app_service_config_files`",
        needs_listener=True,
        needs_key=HS_TOKEN,
    ),
}
