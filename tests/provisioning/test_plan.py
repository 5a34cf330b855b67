"""The plan's rules for pruning, flags and the login's own access. No broker runs here."""

import pytest

from kbroker.config.options import DEAD_LETTER_TOPIC
from kbroker.config.topics import RETENTION_SUSPENDED, TAKES_DEAD_LETTERS
from kbroker.provisioning import pruning
from kbroker.provisioning.changes import ALLOW_DELETE, ALLOW_WIDER_ACCESS, Step
from kbroker.provisioning.definitions import (
    SECTIONS,
    Definitions,
    Group,
    Import,
    Quota,
    Subject,
    Topic,
    User,
    WrongDefinition,
)
from kbroker.provisioning.plan import Choices, make_plan
from kbroker.provisioning.state import Login, Registered, State
from tests.support.acls import allow, deny

SUPER = Login("User:admin")
ANNE = Login("User:anne", is_restricted=True)
IN_THE_OPEN = Login("User:anne", is_restricted=True, is_open_by_default=True)
ADMINISTERS = [allow("ALL", "CLUSTER"), allow("ALL", "TOPIC", "shop.", prefixed=True)]
RATE = {"producer_byte_rate": 1.0}


def planned(
    present, *, login=SUPER, sections=SECTIONS, choices=None, facts=None, prefixes=("shop.",), **wanted
):
    ids = {topic.name: bytes(16) for topic in present.topics}
    file = Definitions(**wanted, prefixes=prefixes, sections=frozenset(sections))
    state = State(present, 3, topic_ids=ids, login=login, **facts or {})
    return make_plan(file, state, choices or Choices(prune=True))


def lines(plan):
    return [(str(change), change.needs) for change in plan.changes]


def entries(name):
    return Definitions(
        [Topic(name, 1, 1)],
        [allow("READ", "TOPIC", name)],
        [Quota({"user": name}, RATE)],
        [User(name)],
        [Group(name, {"a": "b"})],
        [Subject(name)],
    )


def test_pruning_deletes_claimed_entries_and_names_the_flag_of_each():
    assert [
        ("alter group shop.old: a=<default>", None),
        ("delete quota of user shop.old", None),
        ("delete schema shop.old", ALLOW_DELETE),
        ("delete topic shop.old", ALLOW_DELETE),
        ("delete user shop.old", ALLOW_DELETE),
        ("delete ACL ALLOW User:anne from * READ on LITERAL TOPIC shop.old", ALLOW_WIDER_ACCESS),
    ] == lines(planned(entries("shop.old")))


def test_without_the_flag_claimed_entries_stay_as_differences():
    plan = planned(entries("shop.old"), choices=Choices())

    assert ([], 6) == (plan.changes, len(plan.remaining))


@pytest.mark.parametrize("section", SECTIONS)
def test_a_name_that_continues_the_word_of_a_prefix_is_not_pruned_in_any_section(section):
    own, theirs = entries("shop.old"), entries("shopping.carts")
    present = Definitions(**{section: getattr(own, section) + getattr(theirs, section)})

    with pytest.raises(
        WrongDefinition, match=r"shopping\.carts, but the prefix shop matches .* `shop\.`"
    ) as refused:
        planned(present, prefixes=("shop",))

    assert "shop.old" not in str(refused.value)
    assert 1 == len(planned(present, prefixes=("shop.",)).changes)
    assert 2 == len(planned(present, prefixes=("shop", "shopping")).changes)
    assert [] == planned(present, prefixes=("shop",), choices=Choices()).changes


@pytest.mark.parametrize(
    ("prefix", "pruned", "refused"),
    [
        ("shop", ["shop", "shop-old", "shop_old", "shopOrders"], ["shops", "shop2.orders"]),
        ("team1", ["team1.orders", "team1Orders"], ["team10.orders"]),
        ("SHOP", ["SHOP_ORDERS"], ["SHOPPING"]),
        ("shop.", ["shop.orders", "shop.1"], []),
    ],
)
def test_a_word_ends_at_a_separator_or_before_a_capital_letter(prefix, pruned, refused):
    def plan(names, **wanted):
        return planned(Definitions([Topic(name, 1, 1) for name in names]), prefixes=(prefix,), **wanted)

    assert len(pruned) == len(plan(pruned + refused, topics=[Topic(name) for name in refused]).changes)
    for name in refused:
        with pytest.raises(WrongDefinition, match=f"would delete topic {name},"):
            plan([*pruned, name])


def test_other_names_and_sections_that_the_file_lacks_are_not_pruned():
    for plan in (planned(entries("shopping")), planned(entries("shop.old"), sections=())):
        assert ([], []) == (plan.changes, plan.remaining)


@pytest.mark.parametrize("section", SECTIONS)
def test_a_section_prunes_only_its_own_kind_and_keeps_what_it_lists(section):
    listed, old = entries("shop.kept"), entries("shop.old")
    present = Definitions(**{each: getattr(listed, each) + getattr(old, each) for each in SECTIONS})
    facts = {"registered": {"shop.kept": Registered(1, 1)}}

    plan = planned(present, sections=[section], facts=facts, **{section: getattr(listed, section)})

    assert getattr(old, section) == [change.entry for change in plan.changes]


@pytest.mark.parametrize(
    "entity, is_pruned",
    [
        ({"client-id": "shop.a"}, True),
        ({"user": "shop.a", "client-id": "pay.a"}, True),
        ({"user": "pay.a", "client-id": "shop.a"}, False),
        ({"user": None, "client-id": "shop.a"}, False),
    ],
)
def test_a_quota_belongs_to_its_user_or_else_to_its_client_id(entity, is_pruned):
    listed = Quota({"user": "shop.a"}, RATE)

    plan = planned(Definitions(quotas=[listed, Quota(entity, RATE)]), quotas=[listed])

    assert [entity] * is_pruned == [change.entry.entity for change in plan.changes]


@pytest.mark.parametrize(
    "acl, is_pruned",
    [
        (allow("READ", "TOPIC", "shop.a", user="shop.web"), True),
        (allow("READ", "GROUP", "shop.a", user="shop.web"), True),
        (allow("WRITE", "TRANSACTIONAL_ID", "shop.a", user="shop.web"), True),
        (allow("DESCRIBE", "USER", "shop.a", user="shop.web"), False),
        (allow("READ", "TOPIC", "pay.a", user="shop.web"), False),
        (allow("READ", "TOPIC", "shop.a", user="pay.x"), False),
        (deny("READ", "TOPIC", "shop.a", user="pay.x"), False),
        (allow("READ", "TOPIC", "shop.a", user="*"), False),
        (allow("READ", "TOPIC", "shop.a", user="shop.ci"), False),
        (deny("READ", "TOPIC", "shop.a", user="shop.ci"), True),
    ],
)
@pytest.mark.parametrize("is_named", [False, True], ids=["alone", "with a listed ACL"])
def test_an_acl_is_pruned_only_if_the_file_manages_both_its_resource_and_its_principal(
    acl, is_pruned, is_named
):
    listed = [allow("DESCRIBE", "TOPIC", "shop.a")._replace(principal=acl.principal)] * is_named
    present = Definitions(acls=[acl, *listed])

    plan = planned(present, login=Login("User:shop.ci"), acls=listed, principals=("User:shop.*",))

    assert [acl] * is_pruned == [change.entry for change in plan.changes]


@pytest.mark.parametrize(
    "user, principals, listed, is_reported",
    [
        ("shop.a", ("User:shop.b",), allow("READ", "GROUP", "shop.a", user="shop.a"), True),
        ("shop.a", ("User:shop.b",), allow("READ", "GROUP", "shop.a", user="shop.b"), False),
        ("pay.x", None, allow("WRITE", "TOPIC", "pay.a"), True),
        ("pay.x", None, allow("WRITE", "TOPIC", "pay.b"), False),
    ],
)
def test_an_acl_outside_the_prefixes_is_reported_if_the_file_names_its_user_or_resource(
    user, principals, listed, is_reported
):
    acl = allow("READ", "TOPIC", "pay.a", user=user)
    wanted = Definitions(
        acls=[listed], prefixes=("shop.",), principals=principals, sections=frozenset(SECTIONS)
    )

    deleted, staying = pruning.unlisted_acls(wanted, [acl], ())

    assert ([], [acl] * is_reported) == (deleted, list(staying))


@pytest.mark.parametrize("acl", [allow("ALL", "CLUSTER"), allow("ALL", "TOPIC", "*")])
def test_a_prefix_that_matches_the_name_of_a_shared_resource_does_not_claim_it(acl):
    assert not pruning.claims(Definitions(prefixes=(acl.name[0],)), acl)


@pytest.mark.parametrize(
    "in_use, configs, is_pruned",
    [
        ("shop.letters", {"a": "c"}, False),
        ("shop.letters", {DEAD_LETTER_TOPIC: "pay.letters"}, True),
        ("pay.letters", {DEAD_LETTER_TOPIC: "shop.letters"}, False),
        ("pay.letters", {"a": "c"}, True),
    ],
)
@pytest.mark.parametrize("is_shared", [False, True])
def test_a_dead_letter_topic_is_pruned_only_if_no_group_will_use_it(in_use, configs, is_pruned, is_shared):
    present = Definitions(
        [Topic("shop.letters", 1, 1)], groups=[Group("pay.jobs", {DEAD_LETTER_TOPIC: in_use})]
    )
    used = {"pay.jobs": in_use} | ({"other": "shop.letters"} if is_shared else {})

    plan = planned(present, facts={"dead_letter_topics": used}, groups=[Group("pay.jobs", configs)])

    assert (is_pruned and not is_shared) == (Step.DELETE_TOPIC in [change.step for change in plan.changes])


@pytest.mark.parametrize("why, pruned", [(None, ["shop.letters", "shop.plain"]), ("denied", ["shop.plain"])])
def test_an_unused_topic_that_accepts_dead_letters_is_pruned_only_if_all_groups_are_known(why, pruned):
    topics = [Topic("shop.letters", 1, 1, {TAKES_DEAD_LETTERS: "true"}), Topic("shop.plain", 1, 1)]

    plan = planned(Definitions(topics), facts={"missing_dead_letter_topics": why})

    assert pruned == [change.name for change in plan.changes]
    assert [bool(why)] * 2 == [bool(plan.uncompared), bool(plan.warnings)]


@pytest.mark.parametrize("name", ["my-shop.old", "shop", "Shop.old"])
def test_a_name_that_only_resembles_a_prefix_is_not_pruned(name):
    assert [] == planned(entries(name)).changes


@pytest.mark.parametrize(
    "suffix", ["changelog", "repartition", "subscription-registration-topic", "subscription-response-topic"]
)
def test_no_internal_topic_of_kafka_streams_is_pruned(suffix):
    assert [] == planned(Definitions([Topic(f"shop.app-x-{suffix}", 1, 1)])).changes


def test_no_subject_that_a_listed_schema_refers_to_is_pruned():
    references = Import("A", "shop.a"), Import("B", "shop.b")
    present = Definitions(schemas=[Subject(f"shop.{name}") for name in "abc"])
    wanted = Definitions(
        schemas=[Subject("shop.x"), Subject("shop.y", references=references)],
        prefixes=("other.", "shop."),
        sections=frozenset(SECTIONS),
    )

    assert ["shop.c"] == [each.name for each in pruning.deletions(wanted, State(present), ())]


def test_entries_that_concern_everybody_are_never_pruned():
    acls = [allow("ALL", "CLUSTER"), allow("READ", "TOPIC", "*"), deny("READ", "TOPIC", "shop.a", user="*")]
    present = Definitions(
        [Topic(name, 1, 1) for name in ("shop.app-counts-changelog", "shop.letters")],
        [*acls, allow("READ", "TOPIC", "sho", prefixed=True)],
        [
            Quota(each, RATE)
            for each in ({"user": None}, {"user": "shop.a", "client-id": None}, {"ip": "shop."})
        ],
    )
    group = Group("jobs", {"errors.deadletterqueue.topic.name": "shop.letters"})

    plan = planned(present, groups=[group])

    assert [Step.CONFIGURE_GROUP] == [change.step for change in plan.changes]


@pytest.mark.parametrize(
    "kept, needs",
    [
        (allow("WRITE", "TOPIC", "shop.a"), None),
        (allow("WRITE", "TOPIC", "shop.", prefixed=True), None),
        (allow("WRITE", "TOPIC", "*"), None),
        (allow("WRITE", "TOPIC", "shop.a2", prefixed=True), ALLOW_WIDER_ACCESS),
        (allow("READ", "GROUP", "shop.a"), ALLOW_WIDER_ACCESS),
    ],
)
def test_only_the_last_acl_that_covers_a_resource_needs_the_flag(kept, needs):
    [change] = planned(Definitions(acls=[allow("READ", "TOPIC", "shop.a"), kept]), acls=[kept]).changes

    assert needs == change.needs


def test_acls_that_are_pruned_together_do_not_cover_each_other():
    acls = [allow("READ", "TOPIC", "shop.a"), allow("READ", "TOPIC", "shop.", prefixed=True)]

    assert [ALLOW_WIDER_ACCESS] * 2 == [change.needs for change in planned(Definitions(acls=acls)).changes]


def test_a_denial_is_deleted_last_and_needs_the_flag():
    kept = allow("READ", "TOPIC", "shop.", prefixed=True)
    present = Definitions(acls=[deny("READ", "TOPIC", "shop.a"), allow("READ", "TOPIC", "shop.a")])

    assert [(Step.ALLOW, None), (Step.DELETE_ALLOW, None), (Step.DELETE_DENY, ALLOW_WIDER_ACCESS)] == [
        (change.step, change.needs) for change in planned(present, acls=[kept]).changes
    ]


@pytest.mark.parametrize("login", [ANNE, Login(None, is_restricted=True)], ids=["password", "certificate"])
def test_the_logins_own_acls_are_not_pruned(login):
    plan = planned(
        Definitions(acls=[*ADMINISTERS, allow("READ", "TOPIC", "shop.a", user="bob")]), login=login
    )

    assert ["User:bob"] == [change.entry.principal for change in plan.changes]


PAYS = [allow("READ", "TOPIC", "shop.a", user="pay.x"), allow("READ", "GROUP", "pay.x", user="pay.x")]
WEB = allow("WRITE", "TOPIC", "shop.a", user="shop.web")


@pytest.mark.parametrize("principals", [("User:shop.*",), ("User:shop.web",)])
def test_a_file_with_principals_prunes_only_their_acls_and_others_are_no_drift(principals):
    plan = planned(Definitions(acls=[*PAYS, WEB]), principals=principals)

    assert ([WEB], [], []) == ([change.entry for change in plan.changes], plan.remaining, plan.warnings)


def test_a_file_without_principals_warns_of_one_that_loses_a_right_and_has_others_elsewhere():
    plan = planned(Definitions(acls=[*PAYS, WEB]))

    assert [PAYS[0], WEB] == [change.entry for change in plan.changes]
    [of_last_acls, warning] = plan.warnings
    assert "leaves a resource without ACLs" in of_last_acls
    assert warning.startswith("User:pay.x loses READ on TOPIC shop.a")


def test_no_warning_advises_removing_another_teams_acl_from_a_reader_that_the_file_grants_a_right():
    present = Definitions(acls=PAYS, users=[User("pay.x")])

    [warning] = planned(present, acls=PAYS[:1]).warnings
    [of_own_user] = planned(present, acls=PAYS[:1], users=[User("pay.x")]).warnings

    assert ("may belong to another team" in warning, "acl remove" in warning) == (True, False)
    assert "kbroker acl remove User:pay.x read --group pay.x" in of_own_user
    assert [] == planned(present, acls=PAYS[:1], principals=("User:shop.*",)).warnings


@pytest.mark.parametrize("resource", [("CLUSTER",), ("TOPIC", "*")])
def test_no_warning_advises_removing_a_shared_logins_right_on_the_cluster_or_on_all_topics(resource):
    on_prefix = allow("DESCRIBE", "TOPIC", "shop.", user="drift", prefixed=True)
    present = Definitions(acls=[on_prefix, allow("DESCRIBE", *resource, user="drift")])

    [warning] = planned(present, acls=[on_prefix]).warnings

    assert ("may belong to another team" in warning, "acl remove" in warning) == (True, False)


WIDER = allow("ALL", "TOPIC", "shop.", user="pay.x", prefixed=True)


@pytest.mark.parametrize(
    "present, listed, is_lost",
    [
        ([], [WIDER], False),
        ([WIDER], [], True),
        ([], [WIDER._replace(host="192.0.2.1")], True),
        ([], [WIDER._replace(principal="User:pay.y")], True),
        ([], [deny("ALL", "TOPIC", "shop.", user="pay.x", prefixed=True)], True),
    ],
)
def test_a_right_is_lost_unless_a_wider_acl_keeps_it(present, listed, is_lost):
    warnings = planned(Definitions(acls=PAYS + present), acls=listed).warnings

    assert is_lost == any("loses" in each and "READ on TOPIC shop.a" in each for each in warnings)


def test_a_new_acl_of_a_principal_that_the_file_does_not_manage_gets_a_warning():
    [warning] = planned(Definitions(), acls=[PAYS[0], WEB], principals=("User:shop.*",)).warnings

    assert warning.startswith("`principals` does not list User:pay.x,")


def test_a_deploying_users_acls_get_no_warning_in_its_own_run_and_one_in_anothers():
    operations = "CREATE", "ALTER", "DESCRIBE", "ALTER_CONFIGS"
    present = Definitions(acls=[allow(each, "CLUSTER", user="shop.ci") for each in operations])

    assert [] == planned(present, login=Login("User:shop.ci", is_restricted=True)).warnings
    [warning] = planned(present).warnings
    assert "4 ACLs of User:shop.ci are not in the file" in warning


def test_a_denial_locks_out_no_login_that_only_reads():
    present = Definitions(acls=[allow("DESCRIBE", "TOPIC", "shop.", prefixed=True)])

    assert planned(present, login=ANNE, acls=[deny("ALL", "TOPIC", "shop.", user="*", prefixed=True)]).changes


@pytest.mark.parametrize(
    "user, changes, advice",
    [
        ("shop.a", 1, []),
        ("pay.a", 0, ["kbroker quota remove request_percentage --user pay.a --default-client-id"]),
    ],
)
def test_a_surplus_limit_for_the_default_client_id_is_pruned_or_gets_a_command(user, changes, advice):
    entity = {"user": user, "client-id": None}

    plan = planned(
        Definitions(quotas=[Quota(entity, RATE | {"request_percentage": 5})]), quotas=[Quota(entity, RATE)]
    )

    assert (changes, advice) == (len(plan.changes), [each.split("`")[1] for each in plan.remaining])


def test_the_defaults_that_a_mirror_has_set_on_its_copy_are_no_drift():
    configs = {"retention.ms": "604800000", "cleanup.policy": "delete", "retention.bytes": "5"}
    state = State(Definitions([Topic(name, 1, 1, configs) for name in "ab"]), mirrored={"a"})

    copy, other = make_plan(Definitions([Topic("a"), Topic("b")]), state, Choices()).remaining

    assert ("keeps retention.bytes=5, which" in copy, "retention.ms" in other) == (True, True)


def test_the_logins_own_user_is_not_pruned():
    assert [] == planned(Definitions(users=[User("shop.ci")]), login=Login("User:shop.ci")).changes


@pytest.mark.parametrize(
    "login, present, added",
    [
        (ANNE, ADMINISTERS, deny("ALTER", "CLUSTER", user="*")),
        (ANNE, ADMINISTERS, deny("ALL", "CLUSTER", host="192.0.2.1")),
        (ANNE, ADMINISTERS, deny("ALL", "TOPIC", "shop.a")),
        (Login(None, is_restricted=True), ADMINISTERS, deny("ALL", "CLUSTER")),
        (IN_THE_OPEN, [], allow("READ", "TOPIC", "shop.a", user="bob")),
        (IN_THE_OPEN, [], allow("DESCRIBE", "CLUSTER", user="bob")),
    ],
)
def test_an_acl_that_locks_the_login_out_is_refused_unless_that_is_a_super_user(login, present, added):
    wanted = {"acls": [added], "topics": [Topic("shop.a")]}

    with pytest.raises(WrongDefinition, match="would lock out"):
        planned(Definitions(acls=present), login=login, **wanted)
    assert added in [change.entry for change in planned(Definitions(acls=present), **wanted).changes]


def test_a_denial_of_the_files_prefix_is_refused_also_if_the_file_has_no_topics():
    added = deny("ALL", "TOPIC", "shop.", user="*", prefixed=True)

    with pytest.raises(WrongDefinition, match="would lock out"):
        planned(Definitions(acls=ADMINISTERS), login=ANNE, acls=[added])


def test_a_topic_that_stays_for_its_name_is_named():
    [warning] = planned(Definitions([Topic("shop.price-changelog", 1, 1)])).warnings

    assert "Kafka Streams topics: shop.price-changelog. If" in warning


def test_where_resources_are_open_the_login_is_allowed_before_anybody_is_denied():
    acls = [deny("ALL", "CLUSTER", user="bob"), allow("ALL", "CLUSTER")]

    assert acls[::-1] == [
        change.entry for change in planned(Definitions(), login=IN_THE_OPEN, acls=acls).changes
    ]


def test_a_topic_without_numbers_keeps_its_own_and_one_with_numbers_only_grows():
    present = Definitions([Topic("shop.a", 4, 2)])

    def plan_for(*numbers):
        return planned(present, topics=[Topic("shop.a", *numbers)])

    assert ([], []) == (plan_for().changes, plan_for().remaining)
    assert [Step.ADD_PARTITIONS, Step.ADD_REPLICAS] == [change.step for change in plan_for(5, 3).changes]
    assert "keeps replication_factor=2" in plan_for(4, 1).remaining[0]
    with pytest.raises(WrongDefinition, match="Set partitions: 4"):
        plan_for(3)


def test_changes_outside_the_prefixes_get_one_warning():
    def warnings(present, name):
        file, acls = (
            entries(name),
            [allow("ALL", "CLUSTER"), allow("READ", "TOPIC", "*"), allow("WRITE", "TOPIC", name)],
        )
        topics = [Topic(name, 1, 3)]
        plan = planned(present, topics=topics, acls=file.acls + acls, groups=file.groups, quotas=file.quotas)
        return [each for each in plan.warnings if "outside" in each]

    [warning] = warnings(Definitions(), "pay.a")

    assert ": ACLs on topic pay.a, group pay.a, topic pay.a, quota of user pay.a. Move" in warning
    assert [] == warnings(Definitions(), "shop.a")


@pytest.mark.parametrize("config", [RETENTION_SUSPENDED, "remote.storage.enable"])
def test_pruning_lifts_no_suspension_of_retention_and_ends_no_tiering(config):
    present = Definitions([Topic("shop.a", 1, 3, {config: "true", "segment.ms": "1"})])

    plan = planned(present, topics=[Topic("shop.a")])

    assert ([("alter topic shop.a: segment.ms=<default>", None)], 1) == (lines(plan), len(plan.remaining))


def test_a_file_is_fitted_to_the_brokers_of_a_cluster_for_development():
    topic = Topic("shop.a", 1, 5, {"min.insync.replicas": "4"})

    assert [("create topic shop.a: partitions=1 replication_factor=3 min.insync.replicas=3", None)] == lines(
        planned(Definitions(), topics=[topic], choices=Choices(dev=True))
    )


def test_a_plan_says_why_it_needs_wider_access():
    present = Definitions(acls=[allow("READ", "GROUP", "shop.a"), deny("ALL", "TOPIC", "shop.b")])

    denial, last = planned(present).warnings

    assert ("shop.b" in denial, "To keep a DENY" in denial) == (True, True)
    assert last.endswith("run `kbroker acl remove User:anne read --group shop.a --host '*'`")


def test_a_plan_names_unmatched_entries_of_principals_and_the_principals_that_they_leave_out():
    present = Definitions(acls=[allow("ALL", "TOPIC", "shop.a", user=each) for each in ("eve", "shop.web")])

    plan = planned(present, principals=("User:shop.*", "User:shopp.*", "User:ev"), acls=present.acls[1:])

    assert ["User:eve"] == plan.unmanaged_principals
    assert ["matches User:shopp.*, User:ev in" in each for each in plan.warnings] == [True]


def test_pruning_warns_only_of_missing_sections_that_grant_access():
    assert [] == planned(Definitions(), sections=["topics", "users", "acls"]).warnings
    assert "not pruned: acls." in planned(Definitions(), sections=["topics", "users"]).warnings[0]
