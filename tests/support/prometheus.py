"""A real Prometheus that scrapes brokers four times a second and evaluates the project's rules."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import yaml

from kbroker.children.ports import reserve_port
from tests.support import clients, waiting
from tests.support.peers import ROOT, free_ports

FILES = ROOT / "helm" / "kbroker" / "files"
RULES = yaml.safe_load((FILES / "alerts.yaml").read_text())["groups"][0]["rules"]
LIMIT_S = 60.0

# An answer changes only with a scrape or an evaluation.
eventually = partial(waiting.eventually, pause_s=0.1)


class Prometheus:
    """The HTTP API of a running Prometheus, narrowed to the broker that is to listen on `admin_port`."""

    def __init__(self, port: int, admin_port: int) -> None:
        self.admin_port = admin_port
        self._port = port
        self._instance = f"127.0.0.1:{admin_port}"

    def wait_for_scrapes(self) -> None:
        """Wait until rates have a value to begin with."""
        self.wait_for("count_over_time(kbroker_brokers[5m]) >= 2")

    def query(self, expression: str) -> list[dict[str, Any]]:
        """Return the series of an expression that have a number now."""
        result = self._get(f"query?{urlencode({'query': expression})}").get("result", [])
        return [
            series
            for series in result
            if series["value"][1] != "NaN" and series["metric"].get("instance") in (None, self._instance)
        ]

    def wait_for(self, expression: str) -> list[dict[str, Any]]:
        """Return the series of an expression as soon as it has some."""
        return eventually(lambda: self.query(expression), expression)

    def is_quiet(self, alert: str) -> bool:
        """Tell whether the condition of an alert is false now."""
        [rule] = [rule for rule in RULES if rule["alert"] == alert]
        return not self.query(rule["expr"])

    def fired(self, alert: str, *, of_cluster: bool = False) -> str:
        """Wait until an alert fires for the broker, or for no single one, and return its description."""

        def firing() -> list[str]:
            return [
                each["annotations"]["description"]
                for each in self._get("alerts")["alerts"]
                if (alert, "firing") == (each["labels"]["alertname"], each["state"])
                and self._instance == each["labels"].get("instance", self._instance if of_cluster else None)
            ]

        description = eventually(firing, alert)[0]
        assert "error expanding template" not in description
        return description

    def _get(self, path: str) -> dict[str, Any]:
        """Return the data of an answer; none while Prometheus starts."""
        with closing(HTTPConnection("127.0.0.1", self._port, timeout=LIMIT_S)) as connection:
            try:
                connection.request("GET", f"/api/v1/{path}")
            except ConnectionRefusedError:
                return {}
            response = connection.getresponse()
            body = response.read()
        assert response.status in (200, 503), body
        return json.loads(body)["data"] if response.status == 200 else {}


@contextmanager
def scraping(brokers: int, folder: Path) -> Iterator[list[Prometheus]]:
    """Run one Prometheus for so many brokers that start later: it takes five seconds to learn of a target."""
    with ExitStack() as stack:
        admin_ports = []
        for _ in range(brokers):
            reserved = stack.enter_context(reserve_port())
            admin_ports.append(reserved.getsockname()[1])
        with _running([f"127.0.0.1:{each}" for each in admin_ports], folder) as port:
            yield [Prometheus(port, each) for each in admin_ports]


@contextmanager
def _running(targets: list[str], folder: Path) -> Iterator[int]:
    """Run a Prometheus and yield its port. Its alerts fire without waiting for their `for`."""
    program = clients.require("prometheus", "apt-get install prometheus")
    rules = {"groups": [{"name": "kbroker", "rules": [rule | {"for": "0s"} for rule in RULES]}]}
    config = {
        "global": {"scrape_interval": "500ms", "evaluation_interval": "500ms"},
        "rule_files": ["rules.yaml"],
        "scrape_configs": [{"job_name": "kbroker", "static_configs": [{"targets": targets}]}],
    }
    (folder / "rules.yaml").write_text(yaml.safe_dump(rules))
    (folder / "prometheus.yml").write_text(yaml.safe_dump(config))
    [port] = free_ports(1)
    argv = [
        program,
        f"--config.file={folder}/prometheus.yml",
        f"--storage.tsdb.path={folder}/tsdb",
        f"--web.listen-address=127.0.0.1:{port}",
        "--scrape.discovery-reload-interval=100ms",
        "--log.level=warn",
    ]
    with subprocess.Popen(argv) as process:
        try:
            yield port
        finally:
            process.kill()


def assert_firing(
    rules: list[dict[str, Any]],
    series: dict[str, str],
    alert: str,
    expected: dict[int, list[str]],
    folder: Path,
) -> None:
    """Replay series with a value for each minute in promtool, where `for` counts too.

    `expected` has for some minutes the descriptions of the firing alerts of this name.
    """
    [rule] = [rule for rule in rules if rule["alert"] == alert]
    # promtool compares all labels and annotations, so the description becomes the only label that is left.
    described = rule | {"labels": {"text": rule["annotations"]["description"]}}
    firing = 'count by (text) (ALERTS{alertstate="firing"})'
    checks = [
        {
            "expr": firing,
            "eval_time": f"{minute}m",
            "exp_samples": [{"labels": f"{{text={json.dumps(text)}}}", "value": 1} for text in texts],
        }
        for minute, texts in expected.items()
    ]
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}
    (folder / "rules.yaml").write_text(
        yaml.safe_dump({"groups": [{"name": "kbroker", "rules": [described]}]})
    )
    (folder / "test.yaml").write_text(yaml.safe_dump({"rule_files": ["rules.yaml"], "tests": [test]}))
    command = [clients.require("promtool", "apt-get install prometheus"), "test", "rules", "test.yaml"]
    ended = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=LIMIT_S)
    assert 0 == ended.returncode, ended.stdout + ended.stderr


def broker_series(
    id: int,
    namespace: str = "shop",
    *,
    job: str = "kbroker",
    service: str = "kbroker-headless",
    **values: str,
) -> dict[str, str]:
    """Return a broker's series for `assert_firing`. The keywords are metrics."""
    labels = f'job="{job}", namespace="{namespace}", service="{service}", instance="kbroker-{id}"'
    return {f"{name}{{{labels}}}": text for name, text in values.items()}
