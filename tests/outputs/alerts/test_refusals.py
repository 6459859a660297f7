"""What follows when a destination refuses a message."""

from dataclasses import replace

import pytest

from canary.events import Change
from canary.outputs.alerts.attempt import AttemptResult
from canary.outputs.alerts.queue import DueNotification
from canary.outputs.alerts.refusals import END_ATTEMPTS, RefusedMessages
from tests.outputs.alerts.notices import told


async def refuse(_: DueNotification) -> AttemptResult:
    return AttemptResult("refused", "HTTP 400", may_be_about_text=True)


@pytest.mark.parametrize("stage", ["opened", "updated"])
async def test_a_message_is_retried_while_its_failure_is_open_and_an_end_for_a_while(stage):
    refusals, due = RefusedMessages(), DueNotification(told(), stage, None, 1)
    assert {(await refusals.attempt(due, refuse)).status for _ in range(100)} == {"retry"}
    end = DueNotification(told(Change.RESOLVED), "resolved", None, 2)
    statuses = [(await refusals.attempt(end, refuse)).status for _ in range(END_ATTEMPTS)]
    assert statuses == ["retry"] * (END_ATTEMPTS - 1) + ["refused"]


def test_the_plain_text_has_no_link_markup_or_other_character_that_a_filter_may_refuse():
    plain = replace(told(), summary='eu: "<b>" at https://chat \N{BALLOT X}').as_plain()
    assert (plain.summary.split(), plain.links, plain.rows) == (["eu:", "b", "at", "https", "chat"], {}, ())
