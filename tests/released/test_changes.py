"""Killed single brokers of version 0.26.0 with a change list.

`write` makes both archives with the same steps. `entries` has the changes in log entries, and `snapshot` in a snapshot.
The broker's clock was set to the year 2100, so no change expires.

python -m tests.released.test_changes    writes the archives, with the installed version
"""

from __future__ import annotations

import signal
import time
from functools import partial

import pytest

from tests.released import archives
from tests.released.checks import WRITTEN_MS, produce
from tests.released.commands import Commands, has
from tests.released.served import Served
from tests.released.written import IN_2100_MS, LARGE, THROTTLED, TOPIC, Writer

pytestmark = pytest.mark.slow

NAME = "16/changes"
FORMS = ("entries", "snapshot")
OPTIONS = (
    "--set=authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "--set=super.users=User:ANONYMOUS",
    "--set=kbroker.trash.keep.ms=0",
    "--set=offsets.topic.num.partitions=1",
    "--set=log.retention.ms=-1",
)
BROKER, PASSWORD, PARTITIONS = 4, "listener.name.plaintext.ssl.key.password", 10
LATE_CLOCK = "import time; usual = time.time_ns; time.time_ns = lambda: usual() + {}"


def change(action, resource, *values, **more):
    listed = [dict(zip(("name", "partition", "old", "new"), each, strict=True)) for each in values]
    return {"action": action, "resource": resource, "values": listed, "principal": "User:ANONYMOUS", **more}


CHANGES = [
    change(
        "create", "orders", (None, None, None, str(PARTITIONS)), (None, None, None, "1"), client_id="released"
    ),
    change("alter", "orders", ("retention.bytes", None, None, "1000000"), omitted=1),
    change("alter", "orders", ("retention.bytes", None, "1000000", "2000000"), host="127.0.0.1"),
    change("alter", "0", (PASSWORD, None, None, "[hidden]"), ("log.retention.bytes", None, None, "3000000")),
    change("delete-records", "orders", (None, 0, "0", "2"), requests=2),
    change(
        "reset-offsets", "billing", *(("orders", at, None, "0" if at else "2") for at in range(PARTITIONS))
    ),
    change("create", "orders", resource_type="acl"),
    change("alter", "user=anne", ("producer_byte_rate", None, None, "1024")),
]


@pytest.mark.parametrize("form", FORMS)
def test_the_changes_are_listed_and_a_new_one_follows_them(tmp_path, form):
    data, _ = archives.unpack(f"{NAME}/{form}", tmp_path)
    with Served(data, *OPTIONS) as broker, broker.wire() as wire:
        Writer(wire).configure(TOPIC, "orders", {"retention.bytes": "-1"})

        listed = Commands(broker.address).json("changes -o json")

    found = [each for each in reversed(listed["changes"]) if each["resource"] != "filler"]
    new = change("alter", "orders", ("retention.bytes", None, "2000000", "-1"))
    assert [] == [pair for pair in zip([*CHANGES, new], found, strict=True) if not has(*pair)]
    assert has([{"principal": "User:anne", "operation": "DELETE"}], found[6]["acls"])


def write(form, folder):
    data = folder / "data"
    (folder / "sitecustomize.py").write_text(LATE_CLOCK.format(IN_2100_MS * 10**6 - time.time_ns()))
    served = partial(Served, data, *OPTIONS, PYTHONPATH=str(folder))
    # A clean shutdown records the second deletion, which would otherwise be held back for a minute.
    with served() as broker, broker.wire() as wire:
        run, writer = Commands(broker.address), Writer(wire)
        writer.create("orders", PARTITIONS, {})
        writer.configure(TOPIC, "orders", {"retention.bytes": "1000000", THROTTLED[0]: LARGE})
        writer.configure(TOPIC, "orders", {"retention.bytes": "2000000"})
        writer.configure(BROKER, "0", {"log.retention.bytes": "3000000", PASSWORD: "secret"})
        for offset in 1, 2:
            produce(wire, "orders:0", "value", timestamp=WRITTEN_MS)
            run(f"topic delete-records orders --partition 0 --before {offset} --yes")
    with served(stopped_by=signal.SIGKILL) as broker, broker.wire() as wire:
        run, writer = Commands(broker.address), Writer(wire)
        run("group reset-offsets billing --topic orders --to latest --execute")
        run("acl allow anne delete --topic orders")
        run("quota set --user anne producer_byte_rate=1024")
        writer.create("filler", 1, {})
        while form == "snapshot" and not list(data.glob("cluster/snapshot.*")):
            writer.configure(TOPIC, "filler", dict.fromkeys(THROTTLED, LARGE))
    assert (form == "snapshot") == any(data.glob("cluster/snapshot.*"))
    for reserve in data.glob("**/*.reserve*"):  # random bytes, which would only enlarge the archive
        reserve.unlink()


if __name__ == "__main__":
    for each in FORMS:
        archives.keep_folder(archives.FOLDER / f"{NAME}/{each}.tar.xz", partial(write, each), ["data"])
