"""From when to when has it failed, and is it over? Begin with `course.py`.

course.py       `follow`, which returns the begin, the end and the phase, with the reason
phases.py       the table of the transitions between phases
unproven.py     what has failed, and has not passed the same test since
witnesses.py    follows the sessions on which it has shown, behind a load balancer
sightings.py    finds those sessions
search.py       opens new ones if they have ended, until the faulty node is reached or must be gone
"""
