"""Shards whose canaries all reach one node are found, and named with a remedy."""

from canary.events import UNKNOWN
from canary.judge.coverage import one_node_text, single_nodes
from tests.support.golden import assert_golden


def test_only_shards_with_one_node_are_returned():
    sessions = [("us", "us-1"), ("us", "us-2"), ("eu", "eu-1"), ("eu", "eu-1"), ("sg", UNKNOWN)]
    assert single_nodes(sessions) == {"eu": "eu-1", "sg": UNKNOWN}


def test_the_warning_does_not_claim_one_node_if_the_chat_names_none():
    assert_golden("judge", "coverage: one node", one_node_text("eu", "eu-1"))
    assert_golden("judge", "coverage: no names", one_node_text("sg", UNKNOWN))
