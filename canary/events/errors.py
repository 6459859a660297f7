"""The classes of errors. A driver sets them, so that no other code reads the text of an error."""

from msgspec import UNSET, Struct, UnsetType

from canary.events.heartbeats import Word


class ErrorClass(Word):
    """Why a request or a connection to the chat has failed."""

    NAME_NOT_FOUND = "name-not-found"
    """DNS has no address for the chat's name."""
    NO_POD_READY = "no-pod-ready"
    """The Kubernetes Service or the host name that has listed the chat's nodes now lists none."""
    NO_POD_SELECTED = "no-pod-selected"
    """The Kubernetes Service has no pod, not even one that is not ready."""
    CONNECTION_REFUSED = "connection-refused"
    CERTIFICATE = "certificate"
    """The server's certificate is invalid, such as expired or made for another name."""
    TIMEOUT = "timeout"
    """No answer came in time. Canary itself has given up the call or the session."""
    CLOSED = "closed"
    """The other side has closed or reset the connection."""
    HTTP_STATUS = "http-status"
    """An HTTP answer had an error status that no other class describes."""
    RATE_LIMIT = "rate-limit"
    LOGIN = "login"
    """The chat has refused the account's password or token."""
    REFUSED_BY_CHAT = "refused-by-chat"
    """The chat has answered with an error of its own protocol."""
    SCRIPT = "script"
    """In a browser: a script of the page has failed, or could not be loaded."""
    PAGE_CHANGED = "page-changed"
    """In a browser: the page loads, and lacks an element that the configuration names."""


class ErrorCode(Struct, frozen=True, gc=False):
    """The class of an error, with the HTTP status if there was one."""

    error_class: ErrorClass
    status: int = 0
    only_http2: bool | UnsetType = UNSET
    """True if the request used HTTP/2, and its address works over HTTP/1.1."""
