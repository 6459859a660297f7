"""The kinds of destination that receive alerts.

A new kind is one file in this folder and one row in `RECEIVERS`.
"""

from canary.outputs.alerts.receiver import Receiver
from canary.outputs.alerts.receivers import alertmanager, apprise, heartbeat, mail, pagerduty, slack, webhook

RECEIVERS: dict[str, type[Receiver]] = {
    "alertmanager": alertmanager.Alertmanager,
    "webhook": webhook.Webhook,
    "slack": slack.Slack,
    "pagerduty": pagerduty.PagerDuty,
    "email": mail.Mail,
    "heartbeat": heartbeat.HeartbeatUrl,
    "apprise": apprise.Apprise,
}
"""`kind` in the configuration -> its receiver."""
