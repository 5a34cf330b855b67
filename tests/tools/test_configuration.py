"""The page of options is the one that the tables of options make."""

import pytest

from kbroker.config.broker import BROKER_OPTIONS
from kbroker.config.groups import GROUP_OPTIONS
from kbroker.config.topics import TOPIC_OPTIONS
from tools import configuration


def test_the_configuration_page_lists_the_options_as_they_are():
    assert configuration.page() == configuration.PAGE.read_text(), (
        "run: .venv/bin/python -m tools.configuration --write"
    )


@pytest.mark.parametrize("options", [BROKER_OPTIONS, TOPIC_OPTIONS, GROUP_OPTIONS])
def test_the_configuration_page_names_every_option_that_acts(options):
    page = configuration.PAGE.read_text()
    acting = [name for name, row in options.items() if not row.inert and not row.internal]

    assert [] == [name for name in acting if f"`{name}`" not in page]
