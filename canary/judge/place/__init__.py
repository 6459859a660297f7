"""Where is the failure? Begin with `scope.py`. `canary run` and `canary check` share the answer.

    tests -> explain.py -> shown.py -> evident.py -> the scope in the record -> place.py -> the outputs

scope.py      what a scope is: the shortest conditions that separate the failed tests from the others
explain.py    finds a scope by statistics. `cell_table.py` and `channels.py` are parts of that search
shown.py      reduces a scope to what the tests have shown. `controls.py` weighs the evidence for one place
evident.py    the nodes that a few tests show, before the statistics have the evidence
place.py      `Place`: the scope as lists of names, and what works. `failing_paths.py` reads each rule, and
              `incident_place.py` adds the nodes that are down, and the network
suspects.py   reads nodes and regions from a scope

Some places are described by no label of a test:

outages.py    the nodes that are down, and so cannot be tested
patterns.py   connections that fail behind a load balancer. `groups.py` finds the groups among them, and
              `session_ages.py` whether only old or only new ones fail. `comparable.py` selects their tests
network.py    the network between the agent and the chat. `network_findings.py` reads its measurements
pod_paths.py  the paths between pods on which a failure has shown
"""
