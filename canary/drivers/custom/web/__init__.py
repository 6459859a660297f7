"""What a browser and its libraries do below the application's messages.

keys.py            reads their keys
connecting.py      opens the websocket, polling or event stream of a connection
cors.py            the rules for requests to another origin than the page's
calls.py           HTTP calls under these rules
polling.py         Socket.IO's long polling, and its upgrade to a websocket
stream_session.py  a session whose event streams are resumed
background.py      the tasks of such connections
"""
