"""Where is the failure? `locate.py` decides that, and lists its steps. `canary check` shares some of them.

    tests -> locate.py -> the scope in the record -> place.py -> the outputs

scope.py      what a scope is: the shortest conditions that separate the failed tests from the others
explain.py    finds a scope by statistics
controls.py   reduces it to what the tests have shown
present.py    selects the tests that show where it fails now
evident.py    the nodes that a few tests show, before the statistics have the evidence
certainty.py  why a place is named, and whether chance or one test account can explain it

Some places are described by no label of a test:

patterns.py   connections that fail behind a load balancer. `groups.py` finds the groups among them, and
              `session_ages.py` whether only old or only new ones fail
network.py    the network between the agent and the chat
outages.py    the nodes that are down, and so cannot be tested
pod_paths.py  the paths between pods on which a failure has shown

These read the answer from a record, for the outputs:

place.py      `Place`: the scope as lists of names, and what works. `failing_paths.py` reads each rule, and
              `incident_place.py` adds the nodes that are down, and the network
suspects.py   reads nodes and regions from a scope
"""
