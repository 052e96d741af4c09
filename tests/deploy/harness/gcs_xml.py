"""Adds the parts of Cloud Storage's XML API that Quorate uses and gcp-storage-emulator lacks.

The emulator's XML API only uploads and downloads objects, and fails on an empty upload. This adapter implements
listing, HEAD, DELETE, empty uploads and multipart uploads on top of it and its JSON API, and adds the ETag and
Last-Modified headers. It also takes the JSON API's batches of deletes. Neither of them checks credentials,
preconditions or the minimum size of a part.
"""

import hashlib
import json
import re
import uuid
from datetime import datetime
from email.utils import format_datetime
from http import HTTPStatus
from urllib.parse import quote, unquote, urlencode
from xml.sax.saxutils import escape

from harness.http_proxy import Request, Response, send


def _element(name: str, **children: object) -> str:
    content = "".join(f"<{child}>{escape(str(value))}</{child}>" for child, value in children.items())
    return f"<{name}>{content}</{name}>"


def _etag(content: bytes) -> str:
    return f'"{hashlib.sha256(content).hexdigest()}"'


class XmlAdapter:
    def __init__(self, emulator_port: int) -> None:
        self._port = emulator_port
        self.uploads: dict[str, dict[str, bytes]] = {}
        """The parts of each incomplete multipart upload, by part number."""

    def handle(self, request: Request) -> Response:
        if request.path == "/batch/storage/v1":
            return self._delete_batch(request.body.decode())
        bucket, _, name = unquote(request.path[1:]).partition("/")
        objects = f"/storage/v1/b/{bucket}/o"
        if not name:
            return self._list(objects, request.query)
        resource, content = f"{objects}/{quote(name, safe='')}", f"/{bucket}/{quote(name)}"
        if "uploads" in request.query or "uploadId" in request.query:
            return self._multipart(request, content)
        if request.method == "PUT":
            return self._put(content, request.body)
        if request.method == "DELETE":
            return send(self._port, Request("DELETE", resource))

        found = send(self._port, Request("GET", resource))
        if found.status != 200:
            return found
        metadata = json.loads(found.body)
        modified = format_datetime(datetime.fromisoformat(metadata["updated"]), usegmt=True)
        response = send(self._port, Request("GET", content, request.headers))
        headers = response.headers | {"etag": f'"{metadata["md5Hash"]}"', "last-modified": modified}
        return Response(response.status, headers, response.body)

    def _put(self, path: str, body: bytes) -> Response:
        request = Request("PUT", path, body=body)
        if not body:
            bucket, _, name = path[1:].partition("/")
            metadata = json.dumps({"name": unquote(name)})
            form = f"--b\r\n\r\n{metadata}\r\n--b\r\n\r\n\r\n--b--\r\n".encode()
            headers = {"content-type": "multipart/related; boundary=b"}
            request = Request("POST", f"/upload/storage/v1/b/{bucket}/o?uploadType=multipart", headers, form)
        return Response(send(self._port, request).status, {"etag": _etag(body)})

    def _delete_batch(self, parts: str) -> Response:
        body = ""
        for content_id, resource in re.findall(r"(?is)content-id: <(.*?)>.*?DELETE (\S+)", parts):
            status = send(self._port, Request("DELETE", resource)).status
            body += f"--b\r\nContent-Type: application/http\r\nContent-ID: <response-{content_id}>\r\n\r\n"
            body += f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\nContent-Length: 0\r\n\r\n\r\n"
        return Response(200, {"content-type": "multipart/mixed; boundary=b"}, f"{body}--b--\r\n".encode())

    def _list(self, objects: str, query: dict[str, str]) -> Response:
        filters = {name: value for name, value in query.items() if name in ("prefix", "delimiter")}
        response = send(self._port, Request("GET", f"{objects}?{urlencode(filters)}"))
        if response.status != 200:
            return response
        listing = json.loads(response.body)
        entries = {prefix: _element("CommonPrefixes", Prefix=prefix) for prefix in listing["prefixes"]}
        for item in listing["items"]:
            entries[item["name"]] = _element(
                "Contents", Key=item["name"], Size=item["size"], LastModified=item["updated"]
            )
        after = query.get("continuation-token") or query.get("start-after", "")
        names = sorted(name for name in entries if name > after)
        page = names[: int(query.get("max-keys", 1000))]
        body = "".join(entries[name] for name in page)
        if page != names:
            body += f"<NextContinuationToken>{escape(page[-1])}</NextContinuationToken>"
        return Response(200, body=f"<ListBucketResult>{body}</ListBucketResult>".encode())

    def _multipart(self, request: Request, path: str) -> Response:
        if "uploads" in request.query:
            upload = uuid.uuid4().hex
            self.uploads[upload] = {}
            return Response(200, body=_element("InitiateMultipartUploadResult", UploadId=upload).encode())
        upload = request.query["uploadId"]
        if (parts := self.uploads.get(upload)) is None:
            return Response(404, body=_element("Error", Code="NoSuchUpload").encode())
        if request.method == "PUT":
            parts[request.query["partNumber"]] = request.body
            return Response(200, {"etag": _etag(request.body)})
        del self.uploads[upload]
        if request.method == "DELETE":
            return Response(204)
        numbers = re.findall(r"<PartNumber>(\d+)", request.body.decode())
        stored = self._put(path, b"".join(parts[number] for number in numbers))
        result = _element("CompleteMultipartUploadResult", ETag=stored.headers["etag"])
        return Response(stored.status, body=result.encode())
