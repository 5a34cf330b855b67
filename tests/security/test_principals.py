"""Subjects as Java's X500Principal.getName writes them, and Kafka's mapping rules."""

import pytest

from kbroker.security.principals import MappingRules, subject_of
from tests.security.subjects import MAPPED, SUBJECTS, certificate_of


@pytest.mark.parametrize("subject, otherwise", SUBJECTS)
def test_a_subject_is_written_as_java_does(subject, otherwise):
    assert (otherwise or subject) == subject_of(certificate_of(subject))


@pytest.mark.parametrize("rules, user", MAPPED)
def test_the_first_rule_that_matches_the_whole_subject_gives_the_user(rules, user):
    assert user == MappingRules(rules).user_of("CN=Ann,OU=a/b")


@pytest.mark.parametrize(
    "rules",
    [
        "default",
        "RULE:a/b",
        "RULE:(/b/",
        "RULE:a/b/X",
        "RULE:a/${b}/",
        "RULE:[a&&b]/c/",
        "RULE:[a[b]]/c/",
        "RULE:(a)/$$1/",
        r"RULE:\p{L}/c/",
    ],
)
def test_a_wrong_rule_is_refused(rules):
    with pytest.raises(ValueError, match="RULE:"):
        MappingRules(rules)
