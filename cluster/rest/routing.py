"""What all calls have in common: authentication, rate limits, reading the body, timing and error answers."""

import time
from collections.abc import Iterable

import msgspec
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route

from cluster.node import Node, NodeState
from cluster.protocol import (
    BODY_BYTES_MAX,
    FILE_BYTES_MAX,
    ApiError,
    duration_text,
    json_object,
    not_allowed,
    not_found,
)
from cluster.rest.call import Call, Document, Endpoint, EndpointSpec, Upload
from cluster.rest.files import FILE_PATH, download, parse_form


class RouteBuilder:
    """Builds the routes of a node.

    Each route authenticates the caller, counts the call against the rate limit, measures its time, and turns
    an ApiError into Stream's JSON error.
    """

    def __init__(self, node: Node) -> None:
        self._node = node

    def route(self, name: str, method: str, path: str, endpoint: Endpoint) -> Route:
        """Return the route that serves `endpoint` at `path`."""

        async def serve(request: Request) -> Response:
            if not path.startswith(self._node.build.path_prefix):
                return await _no_such_call(request, KeyError(path))
            started = time.perf_counter()
            began_wall = time.time()
            headers: dict[str, str] = {}
            try:
                async with self._node.call_under_way():
                    call = await self._open_call(name, request, headers)
                    answer = await endpoint(call)
                    answer = self._node.build.final_answer(name, call.body, answer)
                    self._node.build.after_call(name)
            except ApiError as error:
                self._node.log_refusal(name, error, began_wall)
                body = error.body(name, duration_text(time.perf_counter() - started))
                return JSONResponse(body, error.status, headers)
            answer["duration"] = duration_text(time.perf_counter() - started)
            # Starlette's own encoder takes ten times as long for a list of channels.
            status = 201 if method == "POST" else 200
            return Response(msgspec.json.encode(answer), status, headers, "application/json")

        return Route(path, serve, methods=[method], name=name)

    async def _open_call(self, name: str, request: Request, headers: dict[str, str]) -> Call:
        """Check a request and return it as a Call, adding the rate-limit headers to `headers`.

        Raises ApiError if the node is not serving, the token is invalid, or the call is refused.
        """
        if self._node.state not in (NodeState.READY, NodeState.DRAINING):
            raise ApiError(503, -1, f"node is {self._node.state}")
        query = dict(request.query_params)
        token = request.headers.get("authorization") or query.get("authorization")
        caller = self._node.authenticate(query.get("api_key"), token)
        rate_headers, is_allowed = self._node.limits.spend(caller, name, time.time())
        headers.update(rate_headers)
        if not is_allowed:
            raise ApiError(429, 9, "Too many requests")
        if not caller.is_server and query.get("user_id", caller.user) != caller.user:
            raise not_allowed(f"the token is for {caller.user!r}, not for {query['user_id']!r}")
        await self._node.build.before_call(name, caller.user, time.time())
        body, upload = await _content(request)
        return Call(self._node, caller, request.path_params, query, dict(request.headers), body, upload)


async def _content(request: Request) -> tuple[Document, Upload | None]:
    """Return the arguments of a request, and its file if it has one.

    The arguments are the JSON in the body, the fields of a form, or for a GET the JSON in the parameter
    `payload`. Raises ApiError if they are too large or malformed.
    """
    content_type = request.headers.get("content-type", "")
    if content_type.startswith("multipart/form-data"):
        return parse_form(content_type, await _read(request, FILE_BYTES_MAX))
    raw = await _read(request, BODY_BYTES_MAX)
    has_body = request.method in ("POST", "PUT", "PATCH")
    return json_object(raw if has_body else request.query_params.get("payload", "")), None


async def _read(request: Request, bytes_max: int) -> bytes:
    raw = b""
    async for chunk in request.stream():
        raw += chunk
        if len(raw) > bytes_max:
            raise ApiError(413, 22, f"the body is larger than {bytes_max} bytes")
    return raw


def application(node: Node, endpoints: Iterable[EndpointSpec], sockets: BaseRoute) -> Starlette:
    """Return the web application of a node. `sockets` is the route of its websockets."""
    return Starlette(
        routes=[*routes(node, endpoints), sockets],
        exception_handlers={404: _no_such_call, 405: _no_such_call, ApiError: _failed},
    )


async def _no_such_call(request: Request, error: Exception) -> Response:
    return JSONResponse(not_found(f"no call {request.method} {request.url.path}").body("Route"), 404)


async def _failed(request: Request, error: Exception) -> Response:
    """Answer for a route outside Stream's API that raised ApiError."""
    assert isinstance(error, ApiError)
    return JSONResponse(error.body("Route"), error.status)


def routes(node: Node, endpoints: Iterable[EndpointSpec]) -> list[Route]:
    """Return every REST route of a node.

    Four need no token: `/health`, `/hi`, the download of a file, and `/stored`, which counts what the shard
    stores.
    """
    builder = RouteBuilder(node)

    async def health(request: Request) -> Response:
        document = {"node": node.settings.name, "build": node.settings.build, "state": node.state}
        return JSONResponse(document, 200 if node.state is NodeState.READY else 503)

    async def hi(request: Request) -> Response:
        return JSONResponse({})

    async def stored(request: Request) -> Response:
        await node.catch_up()
        return JSONResponse(node.view.counts())

    async def file(request: Request) -> Response:
        content = await download(node, request.path_params["id"])
        return Response(content, media_type="application/octet-stream")

    without_token = [
        Route("/health", health),
        Route("/hi", hi),
        Route("/stored", stored),
        Route(FILE_PATH, file),
    ]
    return without_token + [builder.route(*endpoint) for endpoint in endpoints]
