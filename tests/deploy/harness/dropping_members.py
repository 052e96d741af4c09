"""Stand-ins for members that crash after receiving a write, before they respond."""

import socket
import socketserver
import ssl
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

# In base64 too, this is how a stand-in recognizes the write.
MARKER = "only-once"
_MARKERS = (MARKER.encode(), b"b25seS1vbmNl")
_HTTP2_PREFACE = b"PRI * HTTP/2.0"
_EMPTY_SETTINGS_FRAME = bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])


class _Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True


@contextmanager
def dropping_members(addresses: Sequence[str], identity: Path) -> Iterator[list[str]]:
    """Serves TLS with `identity`.crt and passes health checks. Yields the addresses that have received the write."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(f"{identity}.crt", f"{identity}.key")
    context.set_alpn_protocols(["h2", "http/1.1"])
    received: list[str] = []

    class Handler(socketserver.BaseRequestHandler):
        request: socket.socket

        def handle(self) -> None:
            with suppress(OSError), context.wrap_socket(self.request, server_side=True) as stream:
                data = b""
                while chunk := stream.recv(65536):
                    if not data and chunk.startswith(_HTTP2_PREFACE):
                        stream.sendall(_EMPTY_SETTINGS_FRAME)
                    data += chunk
                    if data.startswith(b"GET "):
                        stream.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nok\n")
                        return
                    if any(marker in data for marker in _MARKERS):
                        received.append(stream.getsockname()[0])
                        return

    with ExitStack() as stack:
        for address in addresses:
            server = stack.enter_context(_Server((address, 2379), Handler))
            threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
            stack.callback(server.shutdown)
        yield received
