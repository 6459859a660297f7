"""The driver interface: what the fleet asks of a chat protocol. There is one driver for each kind of chat.

To write a driver, implement `Driver` and `Session`, describe the protocol as
`canary.capabilities.Capabilities`, and register the module as `canary.drivers.plugins` says.
`docs/howto/write-a-driver.md` does so step by step, and `canary driver-check` tests the result against a real
server.

A driver connects, sends, receives and looks up. It draws no conclusions, and it must never send a heartbeat a
second time: a retry would hide the fault that the heartbeat is there to find. It runs under trio. All times
that it returns are monotonic seconds, `trio.current_time()`; only names that end in `_wall` are Unix time.

A method reports a failure by raising one of these errors. Any other exception is a bug in the driver. The
agent reports it in one line, and goes on as if the call had failed:

    DriverError                 the chat or the network failed; the canary continues
     +- AttachError             no session could be opened
     |   +- Unreachable         no answer from the address
     |   +- Unauthorized        the chat rejected the canary: wrong key, wrong secret, wrong clock
     |   +- WrongProtocol       the server at the address does not speak this protocol
     +- SessionEnded            an open session has ended
     +- SendRefused             the chat did not accept the heartbeat: certain
     |   +- SenderRefused       because of the canary that sent it, and not because of the message
     +- SendUnanswered          it is unknown whether the chat accepted the heartbeat
     +- LookFailed              a lookup got no usable answer
     |   +- LookForbidden       the chat does not permit it, or does not offer it
     |   +- LookImpossible      the chat could not be asked, and is not the cause
     +- OwnFault                this machine failed before the chat could be asked

Three more errors can end any call, and excuse the chat. `canary.drivers.logins` decides on the first two:

    LoginHeld                   canary holds back a login: the secret was refused, or the chat limits logins
    LoginExpired                the login has expired, and the next call has a new one
    ClientFault                 a program that the driver runs as its client has failed
"""

from canary.drivers.driver import (
    Accepted,
    AttachError,
    ClientFault,
    DirectSession,
    Driver,
    DriverError,
    EarlyConnection,
    Found,
    FurtherUsers,
    HeartbeatSearch,
    LoginExpired,
    LoginHeld,
    LookFailed,
    LookForbidden,
    LookImpossible,
    NodeLeft,
    OwnFault,
    Part,
    QuickLookup,
    Receipt,
    RemoteRoomError,
    SenderRefused,
    SendRefused,
    SendUnanswered,
    Session,
    SessionEnded,
    Unauthorized,
    Unreachable,
    WrongProtocol,
)

__all__ = [
    "Accepted",
    "AttachError",
    "ClientFault",
    "DirectSession",
    "Driver",
    "DriverError",
    "EarlyConnection",
    "Found",
    "FurtherUsers",
    "HeartbeatSearch",
    "LoginExpired",
    "LoginHeld",
    "LookFailed",
    "LookForbidden",
    "LookImpossible",
    "NodeLeft",
    "OwnFault",
    "Part",
    "QuickLookup",
    "Receipt",
    "RemoteRoomError",
    "SendRefused",
    "SendUnanswered",
    "SenderRefused",
    "Session",
    "SessionEnded",
    "Unauthorized",
    "Unreachable",
    "WrongProtocol",
]
