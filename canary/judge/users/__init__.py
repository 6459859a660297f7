"""Does a fault follow some users, and no node? This runs in shards with `users`. Begin with `shard.py`.

The canaries keep their sessions as in any shard, so the faults of nodes and of old sessions show as always.
The other accounts, the *spare users*, take turns in short *visits*. A visit is a second session at the
address of a canary, its *host*, and sends one of that canary's heartbeats.

An account that fails, in a visit or as a canary's own, is a *suspect*. A *cross-check* follows: the suspect
is tried through the other nodes, and after each failure an account that has worked is tried through the same
node, as a *control*. Meanwhile the canary's failures are held back from the detector.

If the suspect works anywhere, or if the controls fail too, those failures count against the shard after all.
Otherwise the account has *failed*. Its canary takes a spare user, and the account is visited every few
seconds until it works again. A *survey* visits all spare users at once, to find the others that fail. All
accounts that fail in a shard are one incident.

    suspects.py   the cross-check of suspects
    holding.py    which failures of the heartbeats wait for it
    failed.py     the accounts that have failed
    report.py     their failure, for the incident
    canaries.py   the account of each canary
    visits.py     the spare users, and the next visit
    shard.py      joins these, and concludes from each failure. visit_results.py concludes from each visit
    watch.py      all shards
"""

from canary.judge.users.watch import UserWatch

__all__ = ["UserWatch"]
