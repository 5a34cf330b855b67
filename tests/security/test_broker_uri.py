"""A certificate that is listed by name, combined with a URI that binds it to a node id."""

import pytest

from kbroker.security.broker_uri import BROKER_URI, is_of_broker


@pytest.mark.parametrize(
    "field, name, bound_to, expected",
    [
        ("commonName", "kafka.test", None, True),
        ("commonName", "kafka.test", 2, False),
        ("commonName", "client.test", None, False),
        ("organizationName", "kafka.test", None, False),
        ("DNS", "KAFKA.test", None, True),
        ("DNS", "kafka.test", 2, False),
        ("DNS", "client.test", 1, True),
        ("email", "kafka.test", None, False),
        ("URI", "kafka.test", None, False),
    ],
)
def test_a_listed_name_counts_only_as_a_host_name_and_not_for_another_node_id(
    field, name, bound_to, expected
):
    subject, others = ([[(field, name)]], []) if field.endswith("Name") else ([], [(field, name)])
    if bound_to is not None:
        others.append(("URI", f"{BROKER_URI}:{bound_to}"))

    assert expected == is_of_broker({"subject": subject, "subjectAltName": others}, 1, ["kafka.test"])
