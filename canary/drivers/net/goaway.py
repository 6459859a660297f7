"""Keeps the orderly end of an HTTP/2 connection from failing its last request.

A server announces that end with the frame GOAWAY, and then answers the requests that it has accepted (RFC
9113, section 6.8). nginx does so after 1000 requests, and most servers at a reload. The library h2 accepts
no frame after GOAWAY, so httpcore would report a failure of the chat.
"""

import httpcore

HEADER_BYTES, PAYLOAD_BYTES_MAX = 9, 16384
GOAWAY, NO_ERROR = 7, bytes(4)


class GoawayFilter:
    """Removes each GOAWAY that reports no error from what a server sends."""

    def __init__(self) -> None:
        self.is_ending = False
        """True after any GOAWAY. The connection must carry no further request."""
        self._rest = b""

    def feed(self, data: bytes) -> bytes:
        """Return the other frames that are complete now. Raises httpcore.RemoteProtocolError."""
        data, frames, start = self._rest + data, list[bytes](), 0
        while len(data) - start >= HEADER_BYTES:
            size = int.from_bytes(data[start : start + 3])
            if size > PAYLOAD_BYTES_MAX:
                raise httpcore.RemoteProtocolError("its answer is not valid HTTP/2: a frame is too large")
            frame = data[start : start + HEADER_BYTES + size]
            if len(frame) < HEADER_BYTES + size:
                break
            start += len(frame)
            self.is_ending |= frame[3] == GOAWAY
            if frame[3] != GOAWAY or frame[HEADER_BYTES + 4 : HEADER_BYTES + 8] != NO_ERROR:
                frames.append(frame)
        self._rest = data[start:]
        return b"".join(frames)
