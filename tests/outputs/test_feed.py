from canary.events import Alive, Sent, Stalled
from canary.outputs.feed import SelectiveView


def test_a_selective_view_gets_the_events_that_it_needs():
    got = []
    view = SelectiveView(print, {Stalled: lambda event: event.lasted_s > 1, Alive: lambda _: True})
    output = view.output(got.append)
    long, short, alive = Stalled(5.0, 2.0), Stalled(6.0, 0.5), Alive("c", 7.0)
    for event in (long, short, alive):
        output(event)
    assert got == [long, alive]
    assert Sent not in output
