"""Mutated input for parsers. `make fuzz` sets the seed and the number of rounds."""

import os

ROUNDS = int(os.environ.get("KBROKER_FUZZ_ROUNDS", "400"))
SEED = int(os.environ.get("KBROKER_FUZZ_SEED", "1"))
PIECES = [
    b"",
    b"\0",
    b"\x01",
    b"\xff\xff\xff\xff",
    b"\x7f\xff",
    "ü".encode(),
    *(bytes([each]) for each in b',=."\\/([{$\n'),
]


def mutated(chance, data):
    """Return `data` with up to three places replaced, repeated or cut."""
    data = bytearray(data)
    for _ in range(chance.randrange(4)):
        at = chance.randrange(len(data) + 1)
        piece = chance.choice(
            [chance.choice(PIECES), chance.randbytes(1), data[at : at + 8] * chance.randrange(50)]
        )
        data[at : at + chance.choice([0, 1, 1, 1, 4, len(data)])] = piece
    return bytes(data)
