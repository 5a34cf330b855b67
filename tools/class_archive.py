"""Make the archive of classes that halves the start of a JVM with Kafka's jars: `python -m tools.class_archive`.

A broker and some tools run once and list the classes that they load. Java parses and verifies those into
`tools.kafka.ARCHIVE`, which later JVMs map (class data sharing). Without the archive they only start more slowly.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
from pathlib import Path

from tools import kafka

TOOLS = "org.apache.kafka.tools"
RUNS = (
    f"{TOOLS}.ConsoleProducer --topic lines",
    f"{TOOLS}.consumer.ConsoleConsumer --topic lines --from-beginning --max-messages 1",
)
RUN_S_MAX = 300


def make() -> None:
    """Make the archive, unless there is one for the installed jars."""
    kafka.install()
    if kafka.ARCHIVE.exists():
        return
    with tempfile.TemporaryDirectory(dir=kafka.HOME) as folder:
        work = Path(folder)
        (work / "classes").write_text("\n".join(loaded_classes(work)))
        options = [f"-XX:SharedClassListFile={work}/classes", f"-XX:SharedArchiveFile={work}/archive"]
        _run(["java", "-Xshare:dump", *options, "-cp", f"{kafka.LIBS}/*"])
        (work / "archive").rename(kafka.ARCHIVE)


def loaded_classes(folder: Path) -> list[str]:
    """Return the lines of the class lists of a broker, its formatting and the tools, each once."""
    os.environ["JAVA_TOOL_OPTIONS"] = f"-XX:DumpLoadedClassList={folder}/%p.list"
    try:
        with kafka.Kafka(folder=folder, short_lived=True) as broker:
            for words in RUNS:
                _run(kafka.java(*words.split(), "--bootstrap-server", broker.bootstrap_servers))
    finally:
        del os.environ["JAVA_TOOL_OPTIONS"]
    lines = (line for each in sorted(folder.glob("*.list")) for line in each.read_text().splitlines())
    # Newer JDKs number the classes of each list, and name the source of those that other class loaders define.
    return list(dict.fromkeys(line.partition(" id: ")[0] for line in lines if " source: " not in line))


def _run(command: list[str]) -> None:
    done = subprocess.run(command, input="line\n", capture_output=True, text=True, timeout=RUN_S_MAX)
    if done.returncode:
        raise SystemExit(f"{' '.join(command)} failed:\n{done.stdout[-4000:]}{done.stderr[-4000:]}")


if __name__ == "__main__":
    make()
