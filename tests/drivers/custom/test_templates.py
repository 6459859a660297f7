"""Placeholders, patterns and paths."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from canary.drivers.custom.framings.framing import to_json
from canary.drivers.custom.templates import fill, fill_url, matches, placeholders
from canary.drivers.lenient_json import pick


@given(st.text() | st.sampled_from(["{secret}", '", "admin": true', "\\1"]))
def test_a_value_stays_text(text):
    frame = to_json(fill(["say", {"{text}": "<{text}>"}], {"text": text, "secret": "hidden"}))
    assert json.loads(frame) == ["say", {text: f"<{text}>"}]


def test_a_string_that_is_one_placeholder_takes_the_type_of_its_value():
    assert fill(["{room}", "r{room}", "{ room }", 1.5], {"room": 7}) == [7, "r7", "{ room }", 1.5]


def test_a_value_cannot_change_the_structure_of_a_url():
    assert fill_url("/rooms/{room}?a=1", {"room": "a/b?c=ä #"}) == "/rooms/a%2Fb%3Fc%3D%C3%A4%20%23?a=1"


def test_placeholders_are_found_in_all_values_and_keys():
    assert list(placeholders({"{key}": ["{a}{b}", {"c": "{ c } {D}"}], "n": 1})) == ["key", "a", "b"]


@pytest.mark.parametrize(
    ("pattern", "document", "is_match"),
    [
        ({"ok": True}, {"ok": True, "id": 1}, True),
        ({"ok": True}, {"ok": 1}, False),
        ({"ok": 0}, {"ok": False}, False),
        ({"a": {}}, {"b": {}}, False),
        ({}, [], False),
        (["joined"], ["joined", "r"], True),
        (["joined", "r"], ["joined"], False),
        ({"ref": "{ref}"}, {"ref": 7}, True),
        ({"ref": "{ref}"}, {"ref": "8"}, False),
        ({"ref": "{ref}"}, {"ref": [7]}, False),
        ("* 001 {ref}*", ":irc 001 7 :Welcome", True),
        ("* 001 *", ":irc 002 7", False),
        ("001", ":irc 001 7", False),
        ("ab*ba", "aba", False),
        ({"topic": "*"}, {"topic": "news"}, False),
    ],
)
def test_a_pattern_matches_a_document_that_contains_it(pattern, document, is_match):
    assert matches(pattern, document, {"ref": "7"}) is is_match


def test_without_values_a_placeholder_matches_anything():
    assert matches({"ref": "{ref}"}, {"ref": [8]})
    assert matches("OK {ref}", "OK 8")
    assert not matches("OK {ref}", "MESSAGE hello")


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ("a.0.id", 5),
        (".", {"a": [{"id": 5}]}),
        ("a.1", None),
        ("a.-1.id", 5),
        ("a.-2", None),
        ("a.0.id.x", None),
        ("b.c", None),
    ],
)
def test_a_path_gives_a_part_or_none(path, found):
    assert pick({"a": [{"id": 5}]}, path) == found


def test_patterns_and_paths_look_into_json_that_a_string_holds():
    event = {"data": {"post": '{"id": "p1", "files": "[1, 2]"}', "text": "{broken"}}
    assert matches({"data": {"post": {"id": "{target}", "files": [1]}}}, event, {"target": "p1"})
    assert not matches({"data": {"post": {"id": "{target}"}}}, event, {"target": "p2"})
    assert not matches({"data": {"text": {}}}, event)
    assert [pick(event, f"data.{path}") for path in ("post.files.1", "post.files", "text.a")] == [
        2,
        "[1, 2]",
        None,
    ]


@pytest.mark.parametrize("value", [None, {}, "<absent>"])
def test_a_pattern_can_require_that_a_key_is_absent(value):
    assert matches({"id": 1, "edited": "<absent>"}, {"id": 1})
    assert not matches({"id": 1, "edited": "<absent>"}, {"id": 1, "edited": value})
