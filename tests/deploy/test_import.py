"""`quorate import` on what real tools write: mongoexport from MongoDB, and the AWS CLI from moto's DynamoDB."""

import json
import socket
from decimal import Decimal

import pytest

from harness.cluster import Cluster
from harness.process import run, wait_for

pytestmark = pytest.mark.slow

TEXT = 'Zoë said "=1+1",\n\\ twice'


def parse(text):
    return json.loads(text, parse_float=Decimal)


def load(cluster, prefix, *args):
    """Imports under a prefix, and returns the values by the rest of their keys."""
    cluster.cli("import", *args, "--prefix", prefix)
    records = map(json.loads, cluster.cli("export", "--prefix", prefix).stdout.splitlines())
    return {record["key"].removeprefix(prefix): parse(record["value"]) for record in records}


def wait_for_port(port):
    wait_for(f"port {port}", lambda: socket.create_connection(("127.0.0.1", port)).close() is None)


@pytest.mark.tools(conda=["mongodb=8.3.7 mongo-tools=100.13.0"])
def test_mongoexport(daemons, work):
    (work / "mongo").mkdir()
    daemons.start("mongod", "mongod", "--dbpath", work / "mongo", "--bind_ip", "127.0.0.1", "--nounixsocket")
    cluster = Cluster(daemons, work, size=1)
    wait_for_port(27017)
    ids = {
        "65a1b2c3d4e5f60718293a4b": {"$oid": "65a1b2c3d4e5f60718293a4b"},
        "9007199254740993": {"$numberLong": "9007199254740993"},
        "1.5": {"$numberDouble": "1.5"},
        "0.10": {"$numberDecimal": "0.10"},
        "007": "007",
        "2024-01-02T03:04:05.67Z": {"$date": "2024-01-02T03:04:05.670Z"},
        "1960-01-01T00:00:00Z": {"$date": {"$numberLong": "-315619200000"}},
        "00112233-4455-6677-8899-aabbccddeeff": {"$binary": {"base64": "ABEiM0RVZneImaq7zN3u/w==", "subType": "04"}},
    } | {str(number): number for number in range(1000, 4000)}
    big = {"$numberLong": "9223372036854775807"}
    documents = [
        {"_id": id_, "address": {"zip": "01234", "n": n}, "text": TEXT, "big": big, "list": [1.25, None, {}]}
        for n, id_ in enumerate(ids.values())
    ]
    collection = ("--host", "127.0.0.1", "--db", "shop", "--collection", "users")
    run("mongoimport", *collection, stdin="\n".join(map(json.dumps, documents)))

    file = work / "users.json"
    for mode in ("relaxed", "canonical"):
        export = ("mongoexport", *collection, "--out", file, "--jsonFormat", mode)
        run(*export)
        expected = sorted(map(parse, file.read_text().splitlines()), key=str)
        for layout in ([], ["--jsonArray"], ["--pretty"], ["--jsonArray", "--pretty"]):
            run(*export, *layout)
            imported = load(cluster, f"{mode}{''.join(layout)}/", file, "--format", "mongodb", "--key", "_id")
            assert imported.keys() == ids.keys()
            assert sorted(imported.values(), key=str) == expected
            assert imported["007"]["text"] == TEXT
            assert imported["007"]["big"] in (big, 9223372036854775807)
        nested = load(cluster, f"nested-{mode}/", file, "--format", "mongodb", "--key", "address.zip,address.n")
        assert nested.keys() == {f"01234/{n}" for n in range(len(ids))}

    run("mongoexport", *collection, "--out", file, "--type", "csv", "--fields", "address.n,address.zip,text,big")
    table = load(cluster, "csv/", file, "--format", "csv", "--key", "address.n")
    assert table["4"] == {"address.n": "4", "address.zip": "01234", "text": TEXT, "big": "9223372036854775807"}


@pytest.mark.tools(pip=["moto[server]==5.2.7 awscli==1.46.3"])
def test_dynamodb(daemons, work):
    env = {
        "AWS_ENDPOINT_URL": "http://127.0.0.1:5000",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": "dummy",
        "AWS_SECRET_ACCESS_KEY": "dummy",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": "/dev/null",
        "AWS_SHARED_CREDENTIALS_FILE": "/dev/null",
    }

    def aws(line, *args):
        return run("aws", *line.split(), *args, env=env).stdout

    daemons.start("moto", "moto_server", "--host", "127.0.0.1", "--port", 5000, env=env)
    cluster = Cluster(daemons, work, size=1)
    wait_for_port(5000)
    created = aws(
        "dynamodb create-table --table-name orders --billing-mode PAY_PER_REQUEST"
        " --attribute-definitions AttributeName=customer,AttributeType=S AttributeName=order,AttributeType=N"
        " --key-schema AttributeName=customer,KeyType=HASH AttributeName=order,KeyType=RANGE"
    )
    attributes = {
        "customer": ({"S": "007"}, "007"),
        "text": ({"S": TEXT}, TEXT),
        "price": ({"N": "0.12345678901234567890123456789"}, Decimal("0.12345678901234567890123456789")),
        # The AWS CLI version 1 encodes binary arguments itself.
        "blob": ({"B": "abc"}, "YWJj"),
        "blobs": ({"BS": ["abc"]}, ["YWJj"]),
        "paid": ({"BOOL": True}, True),
        "note": ({"NULL": True}, None),
        "tags": ({"SS": ["a"]}, ["a"]),
        "sizes": ({"NS": ["1"]}, [1]),
        "lines": ({"L": [{"M": {"n": {"N": "-2"}}}]}, [{"n": -2}]),
    }
    typed, plain = ({name: pair[side] for name, pair in attributes.items()} for side in (0, 1))
    orders = [10**27 + n for n in range(20)]
    puts = [{"PutRequest": {"Item": typed | {"order": {"N": str(order)}}}} for order in orders]
    aws("dynamodb batch-write-item --request-items", json.dumps({"orders": puts}))
    expected = {f"007/{order}": plain | {"order": order} for order in orders}
    options = ("--format", "dynamodb", "--key", "customer,order")

    file = work / "scan.json"
    file.write_text(aws("dynamodb scan --table-name orders"))
    assert load(cluster, "scan/", file, *options) == expected

    first = aws("dynamodb scan --table-name orders --max-items 15")
    file.write_text(first)
    refused = cluster.cli("import", file, *options, check=False)
    assert refused.returncode == 1 and "has more pages" in refused.stderr
    rest = aws("dynamodb scan --table-name orders --starting-token", json.loads(first)["NextToken"])
    file.write_text(first + rest)
    assert load(cluster, "pages/", file, *options) == expected

    aws("s3 mb s3://exports")
    aws(
        "dynamodb update-continuous-backups --table-name orders"
        " --point-in-time-recovery-specification PointInTimeRecoveryEnabled=true"
    )
    table = json.loads(created)["TableDescription"]["TableArn"]
    started = aws("dynamodb export-table-to-point-in-time --s3-bucket exports --s3-prefix orders --table-arn", table)
    export = json.loads(started)["ExportDescription"]["ExportArn"]
    wait_for("the export", lambda: "COMPLETED" in aws("dynamodb describe-export --export-arn", export))
    aws("s3 sync s3://exports", work / "export")
    assert list((work / "export").rglob("*.gz"))
    assert load(cluster, "s3/", work / "export", *options) == expected
