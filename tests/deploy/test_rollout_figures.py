"""The figures of the plays on Kubernetes show each way in which alerts can be wrong."""

import json

import pytest

from tests.deploy.rollout_figures import Message, Pod, figures_of, pods_of

PODS = [
    Pod("chat-good-a", "chat-good", "10.0.0.1", 0, 100, 101),
    Pod("chat-bad-a", "chat-bad", "10.0.0.12", 100, 200, 235),
    Pod("chat-good-b", "chat-good", "10.0.0.3", 200),
]
UNDO = "Next: undo the rollout of chat-bad."


def message(at: float, event: str, step: str = "", changed: str = "", **data: object) -> Message:
    briefing = {"changed": changed, "next_step": step, "advice": {"action": "undo-rollout"}}
    usual = {"subject": "i1", "kind": "undelivered", "reach": 0.5, "description": step, "briefing": briefing}
    return Message(at, {"type": f"incident.{event}", "data": usual | data})


PAGE = message(112, "opened", UNDO, "Changed: chat-bad replaced a pod.")
END = [message(250, "updated", is_recovering=True), message(400, "resolved")]


def test_good_alerts_miss_nothing():
    figures = figures_of([PAGE, message(130, "opened", UNDO, kind="lost"), *END], PODS, "chat-good", "api")
    assert (figures.page_s, figures.recovering_s, figures.misses(60)) == (12, 15, [])


@pytest.mark.parametrize(("has_paused", "recovering_s"), [(True, 45), (False, 165)])
def test_an_end_replaces_recovering_only_if_that_was_sent_in_a_pause(has_paused, recovering_s):
    pause = [message(150, "updated", is_recovering=True), message(205, "updated")] if has_paused else []
    assert figures_of([PAGE, *pause, END[-1]], PODS, "chat-good", "api").recovering_s == recovering_s


@pytest.mark.parametrize(
    ("further", "miss"),
    [
        (message(130, "opened", subject="i2", kind="lost"), "not one incident"),
        (message(130, "opened"), "a further page that is no escalation"),
        (message(130, "updated", "Next: take 10.0.0.1 out."), "advice about a healthy or deleted pod"),
        (message(210, "updated", "Next: take chat-bad-a out."), "advice about a healthy or deleted pod"),
        (
            message(210, "updated", "Next: undo the rollout of chat-good."),
            "advice about a healthy or deleted pod",
        ),
        (message(130, "updated", "Next: take 10.0.0.12 out."), None),
        (message(260, "updated"), "not RECOVERING in time"),
    ],
)
def test_a_further_message_is_rated(further, miss):
    messages = sorted([PAGE, further, *END], key=lambda sent: sent.at)
    assert figures_of(messages, PODS, "chat-good", "api").misses(60) == ([miss] if miss else [])


@pytest.mark.parametrize(
    ("mode", "changed", "is_named"),
    [
        ("api", "chat-good", False),
        ("dns", "10.0.0.12 has joined.", True),
        ("dns", "10.0.0.1 has left.", False),
    ],
)
def test_the_page_must_name_what_is_new(mode, changed, is_named):
    page = message(112, "opened", UNDO, changed)
    assert figures_of([page], PODS, "chat-good", mode).names_rollout == is_named


def test_the_times_of_a_pod_come_from_all_its_states():
    owner = {"kind": "ReplicaSet", "name": "chat-bad"}
    metadata = {"name": "chat-bad-a", "uid": "1", "labels": {}, "ownerReferences": [owner]}
    ready = {"type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:01:40Z"}
    deleted = {"deletionTimestamp": "1970-01-01T00:04:20Z", "deletionGracePeriodSeconds": 60}
    exited = {"state": {"terminated": {"finishedAt": "1970-01-01T00:03:55Z"}}}
    states = [
        {"metadata": metadata, "status": {"podIP": "10.0.0.12", "conditions": [ready]}},
        {"metadata": metadata | deleted, "status": {"containerStatuses": [exited]}},
    ]
    watched = "".join(json.dumps(state, indent=4) + "\n" for state in states)
    assert pods_of(watched + '{\n    "unfinished') == [PODS[1]]


@pytest.mark.parametrize(("at", "is_wrong"), [(90, True), (130, False), (210, True)])
def test_advice_about_a_name_of_a_stateful_set_is_rated_by_the_pod_that_has_it_then(at, is_wrong):
    pods = [
        Pod("chat-3", "chat-good", "10.0.0.1", 0, 95, 96, is_stateful=True),
        Pod("chat-3", "chat-bad", "10.0.0.2", 100, 200, 201, is_stateful=True),
    ]
    figures = figures_of([message(at, "opened", "Next: take chat-3 out.")], pods, "chat-good", "api")
    assert bool(figures.wrong_advice) == is_wrong
