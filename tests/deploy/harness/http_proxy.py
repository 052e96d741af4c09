"""A small HTTP server and client that exchange whole messages, for proxies and protocol adapters."""

import threading
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

_FRAMING_HEADERS = ("connection", "keep-alive", "transfer-encoding")


@dataclass(frozen=True)
class Request:
    method: str
    target: str
    """The path and query as they were sent, because signatures cover them."""
    headers: dict[str, str] = field(default_factory=dict)
    """Names are in lower case."""
    body: bytes = b""

    @property
    def path(self) -> str:
        return urlsplit(self.target).path

    @property
    def query(self) -> dict[str, str]:
        return dict(parse_qsl(urlsplit(self.target).query, keep_blank_values=True))


@dataclass(frozen=True)
class Response:
    status: int
    headers: dict[str, str] = field(default_factory=dict)
    """Names are in lower case. A `content-length` beyond the body's length cuts the response short."""
    body: bytes = b""


def send(port: int, request: Request) -> Response:
    """Sends a request to a port on loopback."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
        connection.request(request.method, request.target, request.body or None, request.headers)
        response = connection.getresponse()
        headers = {name.lower(): value for name, value in response.getheaders() if name.lower() not in _FRAMING_HEADERS}
        return Response(response.status, headers, response.read())


class Server:
    """Serves `handle` from threads. If it raises `ConnectionError`, the connection closes without a response."""

    def __init__(self, address: str, port: int, handle: Callable[[Request], Response]) -> None:
        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                self.close_connection = True
                headers = {name.lower(): value for name, value in self.headers.items()}
                length = int(headers.get("content-length", 0))
                with suppress(ConnectionError):
                    body = self.rfile.read(length)
                    # A client that was killed leaves a short body.
                    if len(body) == length:
                        self.respond(handle(Request(self.command, self.path, headers, body)))

            do_DELETE = do_HEAD = do_POST = do_PUT = do_GET

            def respond(self, response: Response) -> None:
                self.send_response_only(response.status)
                framing = {"content-length": str(len(response.body)), "connection": "close"}
                for name, value in (framing | response.headers).items():
                    self.send_header(name, value)
                self.end_headers()
                if self.command != "HEAD":
                    self.wfile.write(response.body)

        class Listener(ThreadingHTTPServer):
            request_queue_size = 128

        self._server = Listener((address, port), Handler)
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
