"""Runs the real `canary`, whose alerts in Alertmanager are repeated and expire after seconds instead of
minutes: python quick_alerts.py WORDS...
"""

from functools import partial

from canary import agent
from canary.cli import main
from canary.outputs.alerts.notifier import alert_notifier
from canary.outputs.alerts.receivers import alertmanager
from canary.outputs.alerts.times import AlertTimes

TIMES, EXPIRES_S = AlertTimes(refresh_s=1.0, missing_s=3.0), 10.0
"""In about the same proportion as the real ones."""

if __name__ == "__main__":
    # Patched, because neither the command line nor the configuration allows such short times.
    agent.alert_notifier = partial(alert_notifier, times=TIMES)
    alertmanager.ALERT_EXPIRES_S = EXPIRES_S
    main()
