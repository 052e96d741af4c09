"""MinIO, Azurite and a Cloud Storage emulator, each with one bucket, behind a proxy that can inject faults.

`ObjectStore.env` names the proxy and holds dummy credentials, so Quorate never looks for a metadata service.
"""

import base64
import hashlib
import hmac
import json
import re
from abc import ABC, abstractmethod
from collections.abc import Callable
from datetime import UTC, datetime
from email.utils import formatdate
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from harness import QUORATE
from harness.gcs_xml import XmlAdapter
from harness.http_proxy import Request, Response, Server, send
from harness.process import Daemons, run, wait_for

MINIO = "minio-server=2025.01.20.14.49.07"
AZURITE = "azurite@3.35.0"
GCS_EMULATOR = "gcp-storage-emulator==2026.7.19"

BUCKET = "backups"
PROXY_PORT = 9100
_STORE_PORT = 9101


class ObjectStore(ABC):
    scheme: str
    env: dict[str, str]
    throttled: Response
    """How the real service reports too many requests."""
    _bucket_path = f"/{BUCKET}"
    _list_query = "list-type=2"
    _page_size_parameter = "max-keys"
    _name_element = "Key"

    def __init__(self, daemons: Daemons, work: Path, address: str = "127.0.0.1") -> None:
        """The proxy listens on `address`."""
        self.endpoint = f"http://{address}:{PROXY_PORT}"
        self.url = f"{self.scheme}://{BUCKET}/cluster"
        self.intercept: Callable[[Request], Response] = self.forward
        """Handles each of Quorate's requests. Replace it to inject faults."""
        self._start(daemons, work)
        self._proxy = Server(address, PROXY_PORT, lambda request: self.intercept(request))

    def close(self) -> None:
        self._proxy.close()

    def forward(self, request: Request) -> Response:
        return send(_STORE_PORT, request)

    def call(self, method: str, target: str, body: bytes = b"") -> bytes:
        """Sends a request of the test's own, which must succeed. `target` is relative to the bucket."""
        response = self._send_signed(method, self._bucket_path + target, body)
        assert response.status < 300, response
        return response.body

    def objects(self, kind: str = "") -> list[str]:
        """The names, among the first 1,000, that contain `kind`."""
        listing = self.call("GET", f"?{self._list_query}").decode()
        return [name for name in re.findall(f"<{self._name_element}>([^<]+)", listing) if kind in name]

    def windows(self) -> list[dict[str, Any]]:
        """What `quorate backup list` reports as restorable."""
        result = run(QUORATE, "backup", "list", self.url, "-w", "json", env=self.env)
        return [window for timeline in json.loads(result.stdout)["timelines"] for window in timeline["windows"]]

    def wait_for_revision(self, revision: int) -> None:
        """Waits until the archive reaches a revision."""
        wait_for("a base snapshot", lambda: self.objects("/base/"), timeout=180)
        wait_for(f"revision {revision}", lambda: any(it["end"]["revision"] >= revision for it in self.windows()), 180)

    def is_listing(self, request: Request) -> bool:
        return request.method == "GET" and request.path.rstrip("/") == self._bucket_path

    def list_page(self, request: Request, size: int) -> Response:
        """Forwards a listing with a smaller page size, which needs a new signature."""
        query = request.query | {self._page_size_parameter: str(size)}
        return self._send_signed("GET", f"{request.path}?{urlencode(query, quote_via=quote)}")

    @abstractmethod
    def incomplete_uploads(self) -> int:
        """The number of multipart uploads that occupy space until they are aborted."""

    @abstractmethod
    def _start(self, daemons: Daemons, work: Path) -> None:
        """Starts the store, creates the bucket and sets `env`."""

    @abstractmethod
    def _send_signed(self, method: str, target: str, body: bytes = b"") -> Response: ...


class Minio(ObjectStore):
    scheme = "s3"
    throttled = Response(503, body=b"<Error><Code>SlowDown</Code></Error>")
    # These characters test the quoting in the deployment templates.
    SECRET = 'dummy-secret+/ "$x\\y #'

    def incomplete_uploads(self) -> int:
        # MinIO lists the uploads of one object only, so count them on its disk.
        return len(list(self._directory.glob(".minio.sys/multipart/*/*/xl.meta")))

    def _start(self, daemons: Daemons, work: Path) -> None:
        self._directory = work / "minio"
        self.env = {
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_ALLOW_HTTP": "true",
            "AWS_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": "dummy",
            "AWS_SECRET_ACCESS_KEY": self.SECRET,
        }
        settings = {"ROOT_USER": "dummy", "ROOT_PASSWORD": self.SECRET, "UPDATE": "off", "BROWSER": "off"}
        daemons.start(
            "minio",
            *("minio", "server", "--address", f"127.0.0.1:{_STORE_PORT}", "--certs-dir", work / "minio-certs"),
            self._directory,
            env={f"MINIO_{name}": value for name, value in settings.items()},
        )
        wait_for("MinIO to create the bucket", lambda: self._send_signed("PUT", self._bucket_path).status == 200)

    def _send_signed(self, method: str, target: str, body: bytes = b"") -> Response:
        """Signs with AWS Signature Version 4."""
        now, payload = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ"), hashlib.sha256(body).hexdigest()
        headers = {"host": "minio", "x-amz-content-sha256": payload, "x-amz-date": now}
        request, names = Request(method, target, headers, body), ";".join(headers)
        query = urlencode(sorted(request.query.items()), quote_via=quote)
        lines = [method, request.path, query, *(f"{name}:{value}" for name, value in headers.items()), "", names]
        digest = hashlib.sha256("\n".join([*lines, payload]).encode()).hexdigest()
        scope = f"{now[:8]}/us-east-1/s3/aws4_request"
        key = f"AWS4{self.SECRET}".encode()
        for message in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{digest}"]:
            key = hmac.digest(key, message.encode(), "sha256")
        fields = f"Credential=dummy/{scope}, SignedHeaders={names}, Signature={key.hex()}"
        headers["authorization"] = f"AWS4-HMAC-SHA256 {fields}"
        return self.forward(request)


class Azurite(ObjectStore):
    scheme = "az"
    throttled = Response(503, {"x-ms-error-code": "ServerBusy"}, b"<Error><Code>ServerBusy</Code></Error>")
    _ACCOUNT, _KEY = "dummy", b"dummy-key"
    _bucket_path = f"/{_ACCOUNT}/{BUCKET}"
    _list_query = "restype=container&comp=list"
    _page_size_parameter = "maxresults"
    _name_element = "Name"

    def incomplete_uploads(self) -> int:
        # Azure has no abort. It discards uncommitted blocks by itself.
        return 0

    def _start(self, daemons: Daemons, work: Path) -> None:
        key = base64.b64encode(self._KEY).decode()
        self.env = {
            "AZURE_STORAGE_USE_EMULATOR": "true",
            "AZURITE_BLOB_STORAGE_URL": self.endpoint,
            "AZURE_STORAGE_ACCOUNT_NAME": self._ACCOUNT,
            "AZURE_STORAGE_ACCOUNT_KEY": key,
        }
        daemons.start(
            "azurite",
            *("azurite-blob", "--blobHost", "127.0.0.1", "--blobPort", _STORE_PORT),
            *("--inMemoryPersistence", "--disableTelemetry"),
            env={"AZURITE_ACCOUNTS": f"{self._ACCOUNT}:{key}"},
            cwd=work,
        )
        create = f"{self._bucket_path}?restype=container"
        wait_for("Azurite to create the container", lambda: self._send_signed("PUT", create).status == 201)

    def _send_signed(self, method: str, target: str, body: bytes = b"") -> Response:
        """Signs with Azure's Shared Key scheme."""
        headers = {"x-ms-blob-type": "BlockBlob", "x-ms-date": formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        request = Request(method, target, headers, body)
        # Of the eleven standard headers that the signature covers, only the third, Content-Length, is sent.
        lines = [method, "", "", str(len(body) or ""), *[""] * 8]
        lines += [f"{name}:{value}" for name, value in headers.items()]
        lines += [f"/{self._ACCOUNT}{request.path}", *(f"{k}:{v}" for k, v in sorted(request.query.items()))]
        signature = base64.b64encode(hmac.digest(self._KEY, "\n".join(lines).encode(), "sha256")).decode()
        headers["authorization"] = f"SharedKey {self._ACCOUNT}:{signature}"
        return self.forward(request)


class GcsEmulator(ObjectStore):
    """See `harness.gcs_xml` for what the emulator does not support."""

    scheme = "gs"
    throttled = Response(429, body=b"<Error><Code>TooManyRequests</Code></Error>")

    def forward(self, request: Request) -> Response:
        return self._adapter.handle(request)

    def incomplete_uploads(self) -> int:
        return len(self._adapter.uploads)

    def _start(self, daemons: Daemons, work: Path) -> None:
        account = dict.fromkeys(("private_key", "private_key_id", "client_email"), "dummy")
        self.env = {
            "GOOGLE_SERVICE_ACCOUNT_KEY": json.dumps({**account, "disable_oauth": True, "gcs_base_url": self.endpoint}),
            "GOOGLE_ALLOW_HTTP": "true",
        }
        self._adapter = XmlAdapter(_STORE_PORT)
        daemons.start(
            "gcs",
            *("gcp-storage-emulator", "start", "--host", "127.0.0.1", "--port", _STORE_PORT),
            *("--default-bucket", BUCKET, "--no-store-on-disk"),
            cwd=work,
        )
        wait_for("the emulator to create the bucket", lambda: self._send_signed("GET", self._bucket_path).status == 200)

    def _send_signed(self, method: str, target: str, body: bytes = b"") -> Response:
        return self.forward(Request(method, target, body=body))
