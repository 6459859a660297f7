"""The judge: facts go in; verdicts, alarms and incidents come out. It uses no clock, socket or file.

Begin with `watch.py`, which joins the folders. Each answers one question:

    ledger/           What became of each heartbeat and call?
    detector/         Is that enough for an alarm?
    timeline/         Which sessions, nodes and builds were there, and what was a restart?
    record/           What was tested?
    share/            What share of it failed?
    place/            Where is the failure?
    incident/         Which failures are one incident, and is it over? `incident/forward.py` joins the answers
    probes/           Does each function of the chat work?
    users/            Does a failure follow some accounts?
    availability/     What share of the due deliveries has arrived?
    own_health/       Can the agent trust its own observations?
    gate/             May a rollout go on? (`canary gate`)
    spotcheck/        Does the chat work now? (`canary check`)
"""
