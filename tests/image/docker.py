"""Containers and compose projects of one test. Clients run as programs, because a private engine has its own network."""

from __future__ import annotations

import json
import subprocess
import uuid
from contextlib import ExitStack
from functools import partial

from tests.support import waiting
from tests.support.clients import require
from tools.engine import Engine
from tools.image import IMAGE

SECONDS_MAX = 90
READY = "Kafka Server started"


# Each look starts a program or two.
eventually = partial(waiting.eventually, limit_s=SECONDS_MAX, pause_s=0.3)


def unique_name():
    return f"kbroker-test-{uuid.uuid4().hex[:12]}"


class Docker:
    """Runs commands beside the engine, and removes what it started when `cleanup` closes."""

    def __init__(self, engine: Engine, cleanup: ExitStack):
        self.engine = engine
        self.cleanup = cleanup

    def attempt(self, *words, input="", timeout=SECONDS_MAX):
        command = self.engine.command(*words)
        return subprocess.run(command, input=input, capture_output=True, text=True, timeout=timeout)

    def output(self, *words, **options):
        done = self.attempt(*words, **options)
        assert 0 == done.returncode, f"{words}\n{done.stdout[-8000:]}{done.stderr[-8000:]}"
        return done.stdout

    def start(self, *options, command=()):
        name = unique_name()
        self.cleanup.callback(self.attempt, "docker", "rm", "--force", "--volumes", name)
        self.output("docker", "run", "--detach", "--name", name, *options, IMAGE, *command)
        return Container(self, name)

    def broker(self, *options):
        container = self.start(*options)
        container.wait_until_ready()
        return container

    def volume(self):
        name = unique_name()
        self.cleanup.callback(self.attempt, "docker", "volume", "rm", name)
        return name

    def compose(self, *files, **variables):
        found = self.engine.succeeds("docker", "compose", "version")
        require("docker compose", "install Docker's Compose plugin", found=found)
        words = [f"{name}={value}" for name, value in variables.items()]
        words += ["docker", "compose", "--project-name", unique_name(), *(f"--file={file}" for file in files)]
        self.cleanup.callback(self.attempt, *words, "down", "--timeout=0", "--volumes", "--remove-orphans")
        return Project(self, words)

    def kcat(self, *words, input=""):
        kcat = require("kcat", "apt-get install kcat")
        return self.output(
            kcat, "-b", "localhost:9092", "-X", "broker.address.family=v4", *words, input=input
        )


class Container:
    def __init__(self, docker: Docker, name: str):
        self.docker = docker
        self.name = name

    def logs(self):
        done = self.docker.attempt("docker", "logs", self.name)
        return done.stdout + done.stderr

    def state(self):
        return json.loads(self.docker.output("docker", "inspect", self.name))[0]["State"]

    def shell(self, script, *options):
        return self.docker.output("docker", "exec", *options, self.name, "bash", "-ec", script)

    def wait_until_ready(self, starts=1):
        eventually(
            lambda: self.logs().count(READY) >= starts or not self.state()["Running"], explain=self.logs
        )
        assert self.state()["Running"], self.logs()

    def wait_for_health(self, status):
        eventually(lambda: self.state()["Health"]["Status"] == status, explain=self.state)

    def exit_code(self):
        return int(self.docker.output("docker", "wait", self.name))

    def stop(self):
        self.docker.output("docker", "stop", "-t", 60, self.name)
        return self.exit_code()


class Project:
    def __init__(self, docker: Docker, words: list[str]):
        self.docker = docker
        self.words = words

    def run(self, *words):
        return self.docker.output(*self.words, *words)

    def container(self, service):
        return Container(self.docker, self.run("ps", "--all", "--quiet", service).strip())
