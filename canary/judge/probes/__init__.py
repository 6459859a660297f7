"""Does each function of the chat work? Each function of each shard has a judge. Begin with `function`.

The judge of a function treats a probe as a heartbeat. So it uses the same ledger and the same
`FailureFinder`, with two steps between them. *Text* means the heartbeats, as opposed to the functions. A
*prober* is a user that makes probes, and a *group* is one function on one shard.

    ProbeFact -> Ledger -> Results -> Excuses -> FailureFinder -> FailureJoiner
                           |          '-> Probed
                           '-> Pace -> ProbesDue

    probing_watch    passes each fact to the judge of its function
    guarded          reports the probes as not judged after a bug in it
    function         that judge, which joins the steps of the diagram
    results          collects one `Probed` for each probe, which shows what happened
    health           what the heartbeats show about failures of text and about restarts
    causes           whether these, or a failing account, explain a failed probe
    excuses          removes the failures that they explain, before they page
    held_calls       delays a refused call until a restart would have shown
    pace             asks for extra probes after a failure
    latest_results   whether the function fails now, for the pace
    ticks            the moments at which extra probes begin
    short_form       decides whether the short extra probes of catch-up count
    translation      turns a failure of the finder into one of the function, and back
    accounts         reports the users of the probes that fail as accounts
    delays           how soon a function that stops raises its alert, for `canary config`
    budget           shares the budgets of false alarms

The alarms of a function do not leave this package, because an `Alarm` is the state of a shard's heartbeats.
"""

from canary.judge.probes.probing_watch import ProbeWatch

__all__ = ["ProbeWatch"]
