"""`kbroker consume` with `--from` and `--until` in the wrong order."""

import pytest


@pytest.mark.parametrize(("start", "until"), [(10, 5), (-2, -5), ("1h", "2h"), ("now", "1h")])
def test_a_start_after_the_end_is_an_error(cli, topic, start, until):
    assert "--from is after --until" in cli("consume", topic, "--from", start, "--until", until, code=2).err
    cli("consume", topic, "--from", until, "--until", start)
