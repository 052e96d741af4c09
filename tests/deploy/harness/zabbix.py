"""A Zabbix installation from Debian's packages: PostgreSQL, the server, and the frontend that serves the API."""

import gzip
import json
import shutil
import urllib.request
from pathlib import Path
from typing import Any

from harness.process import Daemons, run, wait_for

PACKAGES = ["postgresql", "zabbix-server-pgsql", "zabbix-frontend-php", "php-cli", "php-pgsql"]
FRONTEND = "127.0.0.1:8080"


class Zabbix:
    """Starts the database and the frontend, and logs in. The server starts separately, once hosts are configured."""

    def __init__(self, daemons: Daemons, home: Path) -> None:
        self._daemons, self._home = daemons, home
        self._token: str | None = None
        home.mkdir()
        shutil.chown(home, "zabbix")
        self._start_database()
        self._start_frontend()
        # The account that every new Zabbix database has.
        self._token = wait_for("the frontend", lambda: self.call("user.login", username="Admin", password="zabbix"))
        # The sample host would poll an agent that this test does not run.
        self.call("host.update", hostid=self.call("host.get", output=["hostid"])[0]["hostid"], status=1)

    def call(self, method: str, **params: object) -> Any:
        """Calls the JSON-RPC API and returns the result."""
        body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params, "auth": self._token})
        headers = {"Content-Type": "application/json-rpc"}
        request = urllib.request.Request(f"http://{FRONTEND}/api_jsonrpc.php", body.encode(), headers)
        with urllib.request.urlopen(request, timeout=120) as response:
            reply = json.load(response)
        assert "error" not in reply, f"{method}: {reply['error']}"
        return reply["result"]

    def start_server(self, certs: Path) -> None:
        """`certs` holds the client certificates, their keys and the hashed CA certificates."""
        settings = {
            **{"DBHost": "127.0.0.1", "DBName": "postgres", "DBUser": "zabbix"},
            **{"ListenIP": "127.0.0.1", "LogType": "console", "SocketDir": self._home, "PidFile": self._home / "pid"},
            **dict.fromkeys(("SSLCertLocation", "SSLKeyLocation", "SSLCALocation"), certs),
            **dict.fromkeys(("StartPingers", "StartDiscoverers", "StartHTTPPollers", "StartProxyPollers"), 0),
        }
        config = self._home / "server.conf"
        config.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        self._daemons.start("zabbix", *_as_zabbix("zabbix_server"), "--foreground", "--config", config)

    def _start_database(self) -> None:
        programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
        data = self._home / "database"
        run(
            *_as_zabbix(programs / "initdb"),
            "--no-sync",
            "--auth=trust",
            "-E",
            "UTF8",
            "--no-locale",
            data,
            cwd=Path("/"),
        )
        options = ("-D", data, "-h", "127.0.0.1", "-k", self._home, "-c", "fsync=off")
        self._daemons.start("postgres", *_as_zabbix(programs / "postgres"), *options, cwd=self._home)
        connection = ("--host=127.0.0.1", "--username=zabbix", "--dbname=postgres")
        wait_for("PostgreSQL", lambda: run(programs / "pg_isready", *connection, check=False).returncode == 0)
        for name in ("schema", "images", "data"):
            sql = gzip.decompress(Path(f"/usr/share/zabbix-server-pgsql/{name}.sql.gz").read_bytes()).decode()
            run(programs / "psql", *connection, "--quiet", "--set=ON_ERROR_STOP=1", stdin=sql, timeout=900)

    def _start_frontend(self) -> None:
        database = {"TYPE": "POSTGRESQL", "SERVER": "127.0.0.1", "DATABASE": "postgres", "USER": "zabbix"}
        settings = "".join(f"$DB['{name}'] = '{value}';\n" for name, value in database.items())
        (self._home / "zabbix.conf.php").write_text(f"<?php\n{settings}")
        # Debian's frontend reads only /etc/zabbix/zabbix.conf.php, so it gets a private /etc/zabbix.
        script = 'mount --bind "$1" /etc/zabbix && exec php -S "$2" -t /usr/share/zabbix'
        self._daemons.start("frontend", "unshare", "--mount", "sh", "-c", script, "-", self._home, FRONTEND)


def _as_zabbix(program: str | Path) -> list[str | Path]:
    return ["setpriv", "--reuid=zabbix", "--regid=zabbix", "--clear-groups", program]
