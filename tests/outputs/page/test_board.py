"""The board of the live page: its title, the cards, the grid, and what a cell opens."""

import re
from html import unescape

import pytest
from msgspec.structs import replace

from canary.events import (
    Activity,
    Availability,
    Detached,
    FailingUsers,
    Kind,
    Outage,
    ResultRow,
    RowState,
    ShardResults,
)
from canary.events.acknowledgements import Acknowledgement
from canary.outputs.briefing import briefing
from canary.outputs.page.grid import CELLS_SHOWN, LOOKS, fleet_grid, hour_bars
from canary.outputs.page.history import History
from canary.outputs.page.nodes import fleet_matrix, function_rows
from canary.outputs.page.views import Views
from canary.outputs.status.agent_status import CellStatus
from canary.outputs.status.coordination import acknowledgement_text
from canary.outputs.status.fleet_status import FleetAgent, fleet_status
from canary.outputs.text import maintenance_text
from tests.journal.journals import written
from tests.outputs.page.demo_fleet import (
    BROKEN_FUNCTIONS,
    FUNCTION_INCIDENT,
    SCENES,
    TEXT_INCIDENT,
    agent,
    scene,
)
from tests.outputs.page.states import HEALTHY, attached, heard, status_of
from tests.outputs.page.views_rig import FAILING, ask, links, page, peer
from tests.outputs.probes import NODES, all_nodes, probed
from tests.outputs.records import FAR, maintenance
from tests.outputs.report.html_pages import HOSTILE, Elements, words_of


@pytest.fixture
def shown(tmp_path):
    """Return a function that renders the board of an agent with these peers, without the parts below it."""
    journal = tmp_path / "canary.sqlite"

    def render(own, *peers):
        html = page(Views(journal, History(journal), lambda: peers), "/", own)
        return html.partition('<section id="timeline"')[0] + "</main></body></html>"

    return render


def looks(own, *peers):
    """Return the word of each cell of the grid that is not `ok`."""
    rows = fleet_grid(fleet_status(own, peers)).rows
    words = {(row.shard, name): cell.look.word for row in rows for name, cell in row.cells.items()}
    return {place: word for place, word in words.items() if word != "ok"}


@pytest.mark.parametrize(
    "name", ["text incident", "function incident", "recovering", "an incident and a dead agent"]
)
def test_an_incident_is_one_card_and_each_of_its_sentences_occurs_once(shown, name):
    own, other = SCENES[name]
    html = shown(own, other)
    brief = briefing(fleet_status(own, [other]).incidents[0].incident)
    assert f"<h1>{brief.headline}</h1>" in unescape(html)
    for text in filter(None, (brief.headline, *brief.notes)):
        assert words_of(html).count(text) == 1
    assert html.count("<article") == 1 + bool(other.problem)


def test_several_incidents_have_their_own_headlines(shown):
    said = words_of(shown(*scene(TEXT_INCIDENT, FUNCTION_INCIDENT)))
    assert "PAGE 2 incidents are open on us-east" in said
    assert [said.count(briefing(one).headline) for one in (TEXT_INCIDENT, FUNCTION_INCIDENT)] == [1, 1]


def test_the_grid_marks_each_function_of_an_incident_and_its_table_joins_equal_rows():
    own, other = SCENES["function incident"]
    marked = looks(own, other)
    assert set(marked) == {("us-east", name) for name in BROKEN_FUNCTIONS}
    assert (marked["us-east", "edit"], marked["us-east", "typing"]) == ("fails", "fails, ticket")
    table = function_rows(fleet_status(own, [other]), "us-east", BROKEN_FUNCTIONS)
    assert [(row.functions, [word for _, word in row.cells]) for row in table.rows] == [
        (["edit", "delete", "reaction", "thread"], ["ok", "FAILED", "ok"]),
        (["read_marker", "typing", "presence"], ["ok", "FAILED", "ok"]),
    ]


def test_a_function_that_is_late_does_not_read_as_failed():
    late = replace(FUNCTION_INCIDENT, parts=(), kind=Kind.LATE)
    assert looks(*scene(late)) == {("us-east", "edit"): "late"}


def test_a_failure_of_some_users_marks_the_shard_and_its_card_shows_no_nodes(shown):
    own, other = scene(replace(TEXT_INCIDENT, users=FailingUsers(("u3", "u7"), 24)))
    assert looks(own, other) == {("us-east", "text"): "fails"}
    card = shown(own, other).partition("</article>")[0]
    assert "<table" not in card


def test_a_recovering_fleet_is_not_red_and_gets_no_advice(shown):
    html = shown(*SCENES["recovering"])
    assert "<title>RECOVERING demo</title>" in html
    assert looks(*SCENES["recovering"]) == {("us-east", "text"): "recovering"}
    assert not re.search("s-page|Next:|Runbook|PAGE", html)


def test_a_dead_agent_has_a_next_step_and_none_of_its_results_is_shown(shown):
    dead = FleetAgent("http://singapore:9464", agent("singapore", TEXT_INCIDENT), "Connection refused")
    html = shown(agent("us-east"), dead)
    assert "UNKNOWN 1 of 2 agents does not answer: singapore" in words_of(html)
    assert "Next: check that the agent runs" in html
    assert not re.search("s-page|local-fanout|clients in singapore", html)
    marked = looks(agent("us-east"), dead)
    assert (marked["us-east", "text"], marked["singapore", "edit"]) == ("ok in part", "no answer")


def test_a_shard_that_cannot_be_judged_has_the_reason_below_the_title(shown):
    status = status_of(*attached(), *heard(1), Detached(FAR, 105.0, "closed"))
    assert f"UNKNOWN {status.text} us-east: no session on us-east-2" in words_of(shown(status))


def test_agents_that_divide_the_shards_fill_one_grid():
    own = agent("us-east", shards=("asia",))
    other = replace(agent("us-east", TEXT_INCIDENT, shards=("us-east",)), id="other")
    grid = fleet_grid(fleet_status(own, [FleetAgent("http://other", other)]))
    assert [(row.shard, row.cells["text"].look.word) for row in grid.rows] == [
        ("us-east", "fails"),
        ("asia", "ok"),
    ]


def test_maintenance_and_an_acknowledgement_that_both_agents_report_are_shown_once(shown):
    window = maintenance().window
    given = Acknowledgement("a1", (TEXT_INCIDENT.id,), TEXT_INCIDENT, HEALTHY.wall, note="rolling back")
    own, other = (
        replace(agent(region, TEXT_INCIDENT), maintenance=(window,), acknowledgements=(given,))
        for region in ("us-east", "singapore")
    )
    said = words_of(shown(own, FleetAgent("http://singapore", other)))
    assert [said.count(text) for text in (maintenance_text(window), acknowledgement_text(given))] == [1, 1]


def test_the_fault_of_a_peer_is_shown_beside_an_incident(shown):
    blind = replace(agent("singapore"), state="blind", text="No network.")
    said = words_of(shown(agent("us-east", TEXT_INCIDENT), FleetAgent("http://singapore", blind)))
    assert "Agent singapore: No network." in said
    assert "singapore ! blind" in said


def test_the_links_of_an_incident_lead_to_this_agent_or_else_to_the_first_that_saw_it(shown):
    public = peer("eu", FAILING, external_url="https://example.com/eu")
    assert "incident?id=i1" in links(shown(FAILING, public))
    found = links(shown(HEALTHY, public))
    assert {"https://example.com/eu/incident?id=i1", "https://example.com/eu/#facts"} <= set(found)
    assert "incident?id=i1" not in found


def test_the_matrix_has_the_worst_result_of_all_agents_and_links_to_that_agent():
    worse = replace(HEALTHY, id="b", cells=(replace(HEALTHY.cells[1], reach=0.4),))
    (row,) = fleet_matrix(fleet_status(HEALTHY, [FleetAgent("http://b", worse)]), "us-east").rows
    assert [(cell.reading.reach, cell.href.partition("heartbeats")[0]) for cell in row.cells] == [
        (1.0, ""),
        (0.4, "http://b/"),
    ]


def test_a_peer_cannot_make_the_matrix_large():
    cells = tuple(CellStatus("us-east", str(number), "", "eu", str(number), 0.0) for number in range(40))
    fleet = fleet_status(HEALTHY, [FleetAgent("http://b", replace(HEALTHY, id="b", cells=cells))])
    assert len(fleet_matrix(fleet, "us-east").rows) == 1


def test_a_grid_without_room_for_all_shards_shows_those_that_fail():
    (working,) = HEALTHY.shards
    shards = (
        *(replace(working, name=str(number)) for number in range(CELLS_SHOWN)),
        replace(working, name="z", state="page"),
    )
    grid = fleet_grid(fleet_status(replace(HEALTHY, shards=shards), []))
    assert grid.rows[0].shard == "z"
    assert len(grid.rows) + grid.hidden_shards == len(shards) > len(grid.rows)


def test_no_two_states_of_a_cell_differ_only_in_their_colour():
    of_cells = [look for state, look in LOOKS.items() if state not in ("blind", "stopped")]
    assert len({look.symbol for look in of_cells}) == len({look.word for look in of_cells}) == len(of_cells)


def luminance(colour):
    """Return the relative luminance of a colour such as `#fff`, as WCAG 2 defines it."""
    digits = colour[1:] if len(colour) == 7 else "".join(2 * digit for digit in colour[1:])
    channels = [value / 255 for value in bytes.fromhex(digits)]
    red, green, blue = (one / 12.92 if one <= 0.04045 else ((one + 0.055) / 1.055) ** 2.4 for one in channels)
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue


@pytest.mark.parametrize("is_dark", [False, True], ids=["light", "dark"])
def test_the_colours_of_every_state_have_enough_contrast(tmp_path, is_dark):
    style = page(Views(tmp_path / "none", History(tmp_path / "none")), "/page.css")
    colours = {}
    for media, block in re.findall(r"(@media[^{]*\{\s*)?:root \{(.*?)\}", style, re.DOTALL):
        if not media or (is_dark and "dark" in media):
            colours |= re.findall(r"--([\w-]+): (#\w+)", block)
    states = re.findall(r"--tone: var\(--([\w-]+)\); --tint: var\(--([\w-]+)\)", style)
    assert len(states) == 5
    pairs = [("bad-ink", "bad"), ("ticket-ink", "ticket")]
    pairs += [(text, ground) for text in ("ink", "soft", "link") for ground in ("paper", "desk", "wash")]
    for tone, tint in states:
        pairs += [(tone, tint), (tone, "paper"), ("ink", tint)]
    for pair in pairs:
        darker, lighter = sorted(luminance(colours[name]) for name in pair)
        assert (lighter + 0.05) / (darker + 0.05) >= 4.5, pair


def test_a_bar_of_the_last_hour_is_whole_only_if_its_time_was_watched_and_nothing_failed():
    counts = (
        Availability(9),
        Availability(99, 1),
        Availability(1, 1),
        Availability(1, unwatched=1),
        Availability(),
    )
    bars = hour_bars((0.0, one) for one in counts)
    assert [bar.look for bar in bars] == ["whole", "some", "failed", "partly", "unwatched"]


def test_the_cell_of_a_function_opens_its_nodes_its_last_results_and_a_trace(tmp_path):
    other = [probed("search", float(at)) for at in range(200, 800)]
    written(tmp_path / "journal", *all_nodes("edit", 40.0), *all_nodes("edit", 100.0, NODES[1:2]), *other)
    own, singapore = SCENES["function incident"]
    views = Views(tmp_path / "journal", History(tmp_path / "journal"), lambda: [singapore])
    address = "cell?shard=us-east&function=edit"
    assert address in links(page(views, "/", own))
    html = page(views, f"/{address}", own)
    assert "edit ok FAILED ok" in words_of(html)
    assert "latest failure, step by step FAILED edit: no event within 15 s" in words_of(html)
    assert sum(href.startswith("heartbeat?") for href in links(html)) == 6
    # The results of a function that a peer probes are at that peer.
    elsewhere = "cell?shard=singapore&function=edit"
    assert f"http://singapore:9464/{elsewhere}" in links(page(views, f"/{elsewhere}", own))
    assert ask(views, "/cell?shard=us-east&function=none", own).status == 404


def test_the_text_of_a_peer_stays_text(shown):
    def tags(text):
        (shard,), (incident,), script = FAILING.shards, FAILING.incidents, f"javascript:{text}"
        status = replace(
            peer(text, FAILING, text=text, untested=(text,), instance=text).status,
            shards=(replace(shard, name=text, state=text),),
            incidents=(replace(incident, id=text, shards=(text,), reason=text),),
            external_url=script,
            runbook=script,
            trace_view=script,
        )
        html = shown(HEALTHY, FleetAgent("http://a", status), FleetAgent("http://b", None, text))
        assert "javascript:" not in html
        return sorted((tag, *attributes) for tag, attributes in Elements(html).found)

    assert tags(HOSTILE) == tags("plain")


def with_unmeasured(status, **nodes):
    """Return the status with functions that have no result, each with these states of its nodes."""
    functions = [
        replace(one, state="unknown", nodes=nodes[one.function]) if one.function in nodes else one
        for one in status.functions
    ]
    return replace(status, functions=tuple(functions))


def test_while_text_fails_the_grid_agrees_with_the_card():
    rows = (ResultRow(Activity.CONNECT, RowState.FAILING, 9, 3), ResultRow(Activity.HISTORY, RowState.OK, 9))
    failing = agent("us-east", replace(TEXT_INCIDENT, measured=(ShardResults("us-east", rows, rows),)))
    partly = {"us-east-1": "ok", "us-east-2": "unknown"}
    assert looks(with_unmeasured(failing, history={}, edit={}, search=partly)) == {
        ("us-east", "text"): "fails",
        ("us-east", "connect"): "fails",
        ("us-east", "history"): "ok in part",
        ("us-east", "search"): "ok in part",
        ("us-east", "edit"): "not testable now",
    }
    assert looks(with_unmeasured(agent("us-east"), search=partly)) == {("us-east", "search"): "not measured"}


def test_the_matrix_marks_the_paths_of_a_node_that_the_card_reports_as_down():
    own = agent("us-east", replace(TEXT_INCIDENT, outages=(Outage("us-east", ("us-east-3",), 3, False),)))
    own = replace(own, cells=tuple(replace(cell, reach=None) for cell in own.cells))
    cells = [cell for row in fleet_matrix(fleet_status(own, []), "us-east").rows for cell in row.cells]
    assert {("us-east-3" in (one.sender_node, one.receiver_node), one.reading.receipt) for one in cells} == {
        (True, "\N{MULTIPLICATION X} down"),
        (False, "?"),
    }


def test_what_the_configuration_leaves_untested_does_not_push_an_incident_down(shown):
    gaps = {"untested_logins": ("No logins.",), "untested_ways_in": ("No ingress.",)}
    assert "No logins. No ingress." in words_of(shown(replace(HEALTHY, **gaps)))
    assert not re.search("No logins|No ingress", shown(replace(FAILING, **gaps)))


def test_text_is_measured_as_soon_as_the_headline_says_that_all_is_well():
    """The sums of the availability come some seconds after the first heartbeats."""
    young = replace(HEALTHY, reach=None, pairs=tuple(replace(pair, reach=None) for pair in HEALTHY.pairs))
    assert (young.state, looks(young)) == ("ok", {})
