"""Generated pairs of Avro schemas, parsed, printed and compared by kbroker and by Avro's Java library."""

import json
import random
import subprocess

from kbroker.schemas import InvalidSchema, incompatibilities, parse
from tests.compat import registry
from tests.compat.application import PROGRAMS
from tests.schemas.avro_pairs import Generator
from tests.schemas.rounds import SEED, rounds
from tests.support.clients import require

POM = PROGRAMS / "avro-pom.xml"
PROGRAM = PROGRAMS / "AvroVerdicts.java"
RUN_S_MAX = 200


def verdicts_of_java(pairs):
    maven = require("mvn", "apt-get install maven default-jdk-headless")
    copy = [
        maven,
        "-B",
        "-q",
        "-f",
        str(POM),
        "-Daether.connector.http.retryHandler.count=10",
        "dependency:copy-dependencies",
    ]
    jars = registry.built("avro-jars", [POM], lambda out: [*copy, f"-DoutputDirectory={out}"])
    command = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", f"{jars}/*", PROGRAM]
    lines = "".join(f"{one}\t{other}\n" for one, other in pairs)
    done = subprocess.run(command, input=lines, capture_output=True, encoding="utf-8", timeout=RUN_S_MAX)
    assert 0 == done.returncode, done.stderr[-4000:]
    return [line.split("\t") for line in done.stdout.splitlines()]


def own_verdict(pair):
    """Return what AvroVerdicts.java prints for a pair."""
    one, other = map(parsed, pair)
    reads = [
        bool(one and other) and not incompatibilities(reader=reader, writer=writer)
        for reader, writer in ((one, other), (other, one))
    ]
    return [*(each.text if each else "null" for each in (one, other)), *map(json.dumps, reads)]


def parsed(text):
    try:
        return parse("AVRO", text)
    except InvalidSchema:
        return None


def test_validity_text_and_compatibility_are_those_of_the_java_library():
    generator = Generator(random.Random(SEED))
    pairs = [tuple(map(json.dumps, generator.pair())) for _ in range(rounds(2000))]

    expected = verdicts_of_java(pairs)

    for pair, verdict in zip(pairs, expected, strict=True):
        assert verdict == own_verdict(pair), pair
    valid = [each for each in expected if "null" not in each]
    assert 0.6 < len(valid) / len(pairs) < 0.95
    assert 0.3 < sum(each[3] == "true" for each in valid) / len(valid) < 0.7
