"""A pair of real sockets."""

import socket

import trio


async def loopback() -> tuple[socket.socket, trio.SocketStream]:
    """Return a connection whose far end is blocking, so that a test can write while the reader does not
    run.
    """
    with socket.create_server(("127.0.0.1", 0)) as listener:
        near = await trio.open_tcp_stream(*listener.getsockname())
        far, _ = listener.accept()
    return far, near
