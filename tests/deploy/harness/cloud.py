"""A stand-in for the AWS, Azure and Google Cloud APIs that the boot script calls.

It listens on the test network's gateway and identifies an instance by its source address. It serves only the resources
named in the modules' `tofu test` files, and rejects requests that lack the header or token that the real API requires.
"""

import base64
import json
import re
import threading
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

from harness.network import GATEWAY

PORT = 8080
URL = f"http://{GATEWAY}:{PORT}"
ZONES = {
    "aws": ["eu-west-1a", "eu-west-1b", "eu-west-1c"],
    "azure": ["1", "2", "3"],
    "gcp": ["europe-west1-b", "europe-west1-c", "europe-west1-d"],
}


@dataclass(frozen=True)
class Instance:
    name: str
    zone: str
    address: str

    @property
    def volume(self) -> str:
        """The ID of its data disk on AWS."""
        return self.name.replace("i-", "vol-")


@dataclass(frozen=True)
class _Request:
    caller: Instance
    route: str
    """The method and the path."""
    query: dict[str, str]
    headers: dict[str, str]
    body: bytes


def _describe_instances(items: str) -> str:
    reservations = f"<reservationSet><item><instancesSet>{items}</instancesSet></item></reservationSet>"
    return f"<DescribeInstancesResponse>{reservations}</DescribeInstancesResponse>"


class Cloud:
    def __init__(self, name: str, package: bytes, secret: str, attach_disk: Callable[[str], object]) -> None:
        """`attach_disk` gets the name of an Azure instance that has asked for its data disk."""
        self.name, self.package, self.secret = name, package, secret
        self._attach_disk = attach_disk
        self._disks: dict[str, dict[str, object]] = {}
        self.encryption_key = ""
        """The content of the secret `quorate-key`. Only the AWS API serves it."""
        self.instances: dict[str, Instance] = {}
        """The members of the group, by address."""
        self.uploads: list[tuple[str, bytes]] = []
        """The name of the uploading instance, and the object."""
        self._blocks: dict[str, bytes] = {}
        cloud = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                url = urlsplit(self.path)
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                headers = {key.lower(): value for key, value in self.headers.items()}
                response = None
                if caller := cloud.instances.get(self.client_address[0]):
                    route = f"{self.command} {unquote(url.path)}"
                    response = cloud._respond(_Request(caller, route, dict(parse_qsl(url.query)), headers, body))
                if response is None:
                    self.send_error(403)
                    return
                if not isinstance(response, bytes):
                    response = (response if isinstance(response, str) else json.dumps(response)).encode()
                self.send_response(200)
                self.send_header("Content-Length", str(len(response)))
                self.send_header("ETag", '"0"')
                self.end_headers()
                self.wfile.write(response)

            do_POST = do_PUT = do_GET

            def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
                if code != 200:
                    super().log_request(code, size)

        self._server = ThreadingHTTPServer((GATEWAY, PORT), Handler)
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()

    def _respond(self, request: _Request) -> object:
        """The response's body, or None to reject the request."""
        if request.route.startswith("GET /packages/"):
            return self.package
        return {"aws": self._aws, "azure": self._azure, "gcp": self._gcp}[self.name](request)

    def _store(self, request: _Request, content: bytes) -> str:
        self.uploads.append((request.caller.name, content))
        return ""

    def _aws(self, request: _Request) -> object:
        caller, route, headers = request.caller, request.route, request.headers
        if route == "PUT /latest/api/token" and "x-aws-ec2-metadata-token-ttl-seconds" in headers:
            return "token"
        if headers.get("x-aws-ec2-metadata-token") == "token":
            values = {"instance-id": caller.name, "placement/availability-zone": caller.zone}
            return {**values, "local-ipv4": caller.address}.get(route.removeprefix("GET /latest/meta-data/"))
        if "/eu-west-1/" not in headers.get("authorization", ""):
            return None
        if headers.get("x-amz-target") == "secretsmanager.GetSecretValue":
            secrets = {"quorate-ca-AbCdEf": self.secret, "quorate-key-AbCdEf": self.encryption_key}
            secret = secrets.get(json.loads(request.body)["SecretId"].rpartition(":secret:")[2])
            return {"SecretString": secret} if secret else None
        if route == "POST /":
            form = dict(parse_qsl(request.body.decode()))
            if (form.get("Action"), form.get("InstanceId.1")) == ("DescribeInstances", caller.name):
                mapping = "<item><deviceName>{}</deviceName><ebs><volumeId>{}</volumeId></ebs></item>"
                mappings = mapping.format("/dev/xvda", "vol-root") + mapping.format("/dev/sdf", caller.volume)
                return _describe_instances(f"<item><blockDeviceMapping>{mappings}</blockDeviceMapping></item>")
            expected = ["DescribeInstances", "tag:aws:autoscaling:groupName", "quorate"]
            if [form.get(key) for key in ("Action", "Filter.1.Name", "Filter.1.Value.1")] != expected:
                return None
            item = "<item><instanceState><name>{}</name></instanceState>{}</item>"
            items = item.format("terminated", "") + "".join(
                item.format("running", f"<privateIpAddress>{address}</privateIpAddress>")
                for address in list(self.instances)
            )
            return _describe_instances(items)
        if route.startswith("POST /examplebackups/"):
            if "uploadId" in request.query:
                parts = re.findall(r"<PartNumber>(\d+)", request.body.decode())
                self._store(request, b"".join(self._blocks.pop(part) for part in parts))
            return "<Result><UploadId>1</UploadId></Result>"
        if route.startswith("PUT /examplebackups/"):
            if "partNumber" not in request.query:
                return self._store(request, request.body)
            self._blocks[request.query["partNumber"]] = request.body
            return ""
        return None

    def _azure(self, request: _Request) -> object:
        caller, route, query = request.caller, request.route, request.query
        if request.headers.get("metadata") == "true" and "api-version" in query:
            if route == "GET /metadata/instance":
                compute = {"name": caller.name, "location": "westeurope", "zone": caller.zone, "vmId": "1d"}
                interface = {"ipv4": {"ipAddress": [{"privateIpAddress": caller.address}]}}
                return {"compute": compute, "network": {"interface": [interface]}}
            if route == "GET /metadata/identity/oauth2/token" and query["client_id"].startswith("11111111-"):
                return {"access_token": query["resource"]}
        audience = request.headers.get("authorization", "").removeprefix("Bearer ")
        if audience == "https://vault.azure.net" and route == "GET /secrets/quorate-ca":
            return {"value": self.secret}
        if audience == "https://management.azure.com/" and route.endswith("ScaleSets/quorate/networkInterfaces"):
            # Two interfaces per page.
            start, addresses = int(query.get("start", 0)), list(self.instances)
            configurations = [{"properties": {"privateIPAddress": address}} for address in addresses[start : start + 2]]
            link = f"{URL}{route.split()[1]}?start={start + 2}" if start + 2 < len(addresses) else None
            return {"value": [{"properties": {"ipConfigurations": [c]}} for c in configurations], "nextLink": link}
        if audience == "https://management.azure.com/" and "api-version" in query:
            return self._azure_disks(request)
        is_storage = audience == "https://storage.azure.com/" and "x-ms-version" in request.headers
        if is_storage and route.startswith("PUT /backups/"):
            if query["comp"] == "block":
                base64.b64decode(query["blockid"], validate=True)
                self._blocks[query["blockid"]] = request.body
                return ""
            blocks = re.findall(r"<Latest>(\w+)</Latest>", request.body.decode())
            return self._store(request, b"".join(self._blocks.pop(block) for block in blocks))
        return None

    def _azure_disks(self, request: _Request) -> object:
        caller = request.caller
        method, path = request.route.split()
        if "/resourceGroups/quorate/providers/Microsoft.Compute/disks/" in path:
            if method == "GET":
                return self._disks.get(path)
            disk = json.loads(request.body)
            if disk["zones"] != [caller.zone] or disk["properties"]["creationData"] != {"createOption": "Empty"}:
                return None
            self._disks[path] = {"properties": {"provisioningState": "Succeeded"}}
            return {"properties": {"provisioningState": "Updating"}}
        number = caller.name.rpartition("_")[2]
        if method == "POST" and path.endswith(f"ScaleSets/quorate/virtualMachines/{number}/attachDetachDataDisks"):
            [attachment] = json.loads(request.body)["dataDisksToAttach"]
            disk = self._disks.get(attachment["diskId"])
            if disk is None or "managedBy" in disk or attachment["lun"] != 0:
                return None
            disk["managedBy"] = caller.name
            self._attach_disk(caller.name)
            return ""
        return None

    def _gcp(self, request: _Request) -> object:
        caller, route = request.caller, request.route
        if request.headers.get("metadata-flavor") == "Google":
            return {
                "name": caller.name,
                "zone": f"projects/1/zones/{caller.zone}",
                "network-interfaces/0/ip": caller.address,
                "service-accounts/default/token": {"access_token": "token"},
            }.get(route.removeprefix("GET /computeMetadata/v1/instance/"))
        if request.headers.get("authorization") != "Bearer token":
            return None
        if route == "GET /v1/projects/example/secrets/quorate-ca/versions/latest:access":
            return {"payload": {"data": base64.b64encode(self.secret.encode()).decode()}}
        listing = re.fullmatch("GET /compute/v1/projects/example/zones/(.+)/instances", route)
        if listing and request.query["filter"] == "labels.quorate-cluster=quorate":
            # A filtered listing may have empty pages.
            if "pageToken" not in request.query:
                return {"nextPageToken": "2"}
            in_zone = [instance for instance in list(self.instances.values()) if instance.zone == listing[1]]
            return {"items": [{"networkInterfaces": [{"networkIP": instance.address}]} for instance in in_zone]}
        if route.startswith("PUT /examplebackups/"):
            return self._store(request, request.body)
        return None
