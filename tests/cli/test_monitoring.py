"""`kbroker monitoring`: the package prints the files of the Helm chart."""

import pytest

from tests.support.prometheus import FILES


@pytest.mark.parametrize(("what", "name"), [("alerts", "alerts.yaml"), ("dashboard", "dashboard.json")])
def test_the_file_of_the_chart_is_printed_as_it_is(cli, what, name):
    assert (FILES / name).read_text() == cli("monitoring", what).out
