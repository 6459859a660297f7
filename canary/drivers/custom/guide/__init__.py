"""Helps an operator to a first description.

recognition.py   the preset, from the server's greeting
questions.py     what the operator sees in a browser: paths, names and frames
answers.py       reads a frame or a request that the operator has copied
trial.py         what the operator cannot know, by trying it
tokens.py        its parts: the token of a login, and how a connection passes it
confirmations.py the frames that confirm a join or a send
history.py       the request that lists the newest messages
origins.py       what names the node and the build
testbed.py       the sessions and heartbeats of these parts
browser_keys.py  what would test more, by trying it
"""

from canary.capabilities import Guide
from canary.drivers.custom.guide.browser_keys import try_browser_keys
from canary.drivers.custom.guide.questions import NONE, describe
from canary.drivers.custom.guide.recognition import GREETING_S, recognise
from canary.drivers.custom.guide.trial import complete

__all__ = ["GREETING_S", "GUIDE", "NONE", "describe", "recognise"]

GUIDE = Guide(
    recognise=recognise,
    describe=describe,
    if_repeated=(
        "Every message arrived more than once. If previews or notifications repeat the text, "
        "add `receive.match` with a pattern that only the message itself contains; "
        "`canary check --frames` shows both."
    ),
    if_not_echoed=(
        "Only senders miss their own messages. If the chat is meant to skip them, "
        "write `echo = false` in the table `send`."
    ),
    complete=complete,
    try_further=try_browser_keys,
)
