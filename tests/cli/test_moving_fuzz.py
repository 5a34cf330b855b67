"""Mutated input for the two files that a move from Kafka reads. Seeded; `make fuzz` runs many rounds from a new seed."""

import random

from kbroker.node.takeover.metadata_log import read_metadata
from kbroker.provisioning.definitions import WrongDefinition, encode
from kbroker.provisioning.files import Files, Source
from kbroker.storage.files.disk import RealDisk
from tests.cli.moving_example import EXAMPLE
from tests.node.takeover.kafka_files import FIRST, batch, only_hr_reads
from tests.support.acls import allow
from tests.support.fuzzing import ROUNDS, SEED, mutated


def test_an_import_file_is_refused_or_can_be_written_again():
    chance = random.Random(SEED)
    for _ in range(ROUNDS):
        try:
            read = Files(Source(mutated(chance, EXAMPLE.encode()))).definitions
        except WrongDefinition:
            continue
        assert read == Files(Source(encode(read).encode())).definitions


def test_a_damaged_metadata_log_gives_its_acl_or_a_fault(tmp_path):
    chance, disk, value = random.Random(SEED), RealDisk(), only_hr_reads("plain", 1)

    def read(content):
        (tmp_path / FIRST).write_bytes(content)
        return read_metadata(disk, str(tmp_path), {})

    for _ in range(ROUNDS):
        found = read(mutated(chance, batch(0, value)))
        assert found.fault or [allow("READ", "TOPIC", "plain", user="hr")] == found.acls
        assert len(read(batch(0, mutated(chance, value))).acls) <= 1
