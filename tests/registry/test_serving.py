"""A running registry: what it answers without brokers, beside a slow comparison, and beside a second instance."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from kbroker.client.sasl import Credentials
from kbroker.registry import access, judging, service, store
from kbroker.registry.site import Site
from kbroker.testing import Broker, SchemaRegistry
from kbroker.web.attempts import Attempts
from tests.registry.instances import beside
from tests.support.raw_client import address_of
from tests.support.registry import LIMIT_S, Api, optional, record

pytestmark = pytest.mark.slow

ORDER = record("a")


async def test_known_ids_and_references_are_served_without_brokers_and_no_404_is_guessed(monkeypatch):
    def test(api):
        stored = api.ok("POST", "/subjects/a/versions", {"schema": ORDER})
        broker.kill()
        with monkeypatch.context() as patch:
            patch.setattr(store, "WAIT_SECONDS_MAX", 0.3)

            for path in (
                "/schemas/ids/1",
                f"/schemas/guids/{stored['guid']}",
                "/subjects/a/versions/1?deleted=true",
            ):
                assert stored == api.get(path)
            assert (
                50002 == api.code("GET", "/schemas/ids/2") == api.code("GET", "/subjects/a/versions/latest")
            )
            assert {"status": "ok", "brokers": "failing"} == api.get("/health")

        broker.start()
        assert 2 == api.register("b", '"int"')

    with Broker() as broker:
        await beside(broker, test)


async def test_comparisons_that_do_not_end_delay_no_look_up_and_no_deletion(broker, monkeypatch):
    begun, may_end = threading.Semaphore(0), threading.Event()

    def endless(*_):
        begun.release()
        assert may_end.wait(LIMIT_S)
        return []

    def test(api):
        subjects = [f"slow-{number}" for number in range(service.COMPARING_THREADS + 1)]
        [known] = {api.register(subject, ORDER) for subject in (*subjects, "other")}
        monkeypatch.setattr(judging, "compare", endless)
        with ThreadPoolExecutor() as threads:
            try:
                slow = [threads.submit(api.register, each, record("a", optional("b"))) for each in subjects]
                assert all(begun.acquire(timeout=LIMIT_S) for _ in range(service.COMPARING_THREADS))

                assert ORDER == api.get(f"/schemas/ids/{known}")["schema"]
                assert known == api.ok("POST", "/subjects/slow-0", {"schema": f" {ORDER}"})["id"]
                assert known == api.register("slow-0", f" {ORDER}")
                assert [1] == api.ok("DELETE", "/subjects/other")
                assert not any(each.done() for each in slow)
            finally:
                may_end.set()
        assert {known + 1} == {each.result() for each in slow}

    await beside(broker, test, topic="slow")


async def test_slow_parsing_delays_no_descriptor_and_its_queue_has_a_time_limit(broker, monkeypatch):
    begun, may_end, recognize = threading.Semaphore(0), threading.Event(), judging.recognize

    def slowly(*arguments):
        begun.release()
        assert may_end.wait(LIMIT_S)
        return recognize(*arguments)

    def test(api):
        known = api.register("a", 'syntax = "proto3"; message A {}', schemaType="PROTOBUF")
        monkeypatch.setattr(judging, "recognize", slowly)
        with ThreadPoolExecutor() as threads:
            try:
                slow = [threads.submit(api.register, "b", ORDER) for _ in range(service.PARSING_THREADS)]
                assert all(begun.acquire(timeout=LIMIT_S) for _ in slow)

                assert "message" not in api.get(f"/schemas/ids/{known}?format=serialized")["schema"]
                assert not any(each.done() for each in slow)
                with monkeypatch.context() as patch:
                    patch.setattr(service, "WAIT_SECONDS_MAX", 0.05)
                    assert 50002 == api.code("POST", "/subjects/queued/versions", {"schema": ORDER})
            finally:
                may_end.set()
        assert "queued" not in api.get("/subjects")

    await beside(broker, test, topic="parsing")


async def test_comparisons_end_at_their_time_limit(broker, monkeypatch):
    monkeypatch.setattr(service, "COMPARING_SECONDS_MAX", -1)

    def test(api):
        assert 50002 == api.code("POST", "/subjects/a/versions", {"schema": ORDER})

    await beside(broker, test, topic="late")


async def test_a_changed_password_ends_a_login_once_its_time_is_over(monkeypatch, tmp_path):
    def broker_with(password, port=0):
        options = {"listeners": f"SASL_PLAINTEXT://127.0.0.1:{port}", "sasl.enabled.mechanisms": "PLAIN"}
        return Broker(options, data_dir=tmp_path, kbroker_sasl_users=f"own=own-password,anne={password}")

    def test(api):
        old, new = Api(api.url, login="anne:old-password"), Api(api.url, login="anne:new-password")
        old.register("a", ORDER)
        port = address_of(first.bootstrap_servers)[1]
        first.stop()
        assert (ORDER, 50001) == (old.get("/schemas/ids/1")["schema"], new.code("GET", "/schemas/ids/1"))

        with broker_with("new-password", port):
            later = time.monotonic() + 60
            monkeypatch.setattr(access, "time", SimpleNamespace(monotonic=lambda: later))
            assert (40101, ORDER) == (old.code("GET", "/schemas/ids/1"), new.get("/schemas/ids/1")["schema"])

    with broker_with("old-password") as first:
        await beside(first, test, Site(behind_proxy=True), Credentials("PLAIN", "own", "own-password"))


def test_an_instance_knows_at_once_what_another_has_acknowledged(broker):
    with SchemaRegistry(broker, topic="two") as one, SchemaRegistry(broker, topic="two") as other:
        writer, reader = Api(one.url), Api(other.url)
        for number in range(1, 6):
            schema = record(optional(f"f{number}"))
            assert schema == reader.get(f"/schemas/ids/{writer.register('a', schema)}")["schema"]
            writer.ok("DELETE", f"/subjects/a/versions/{number}")
            assert 40401 == reader.code("GET", "/subjects/a/versions/latest")


def test_many_producers_of_one_subject_get_one_version_for_each_schema(broker):
    schemas = [record(optional(f"f{number % 10}")) for number in range(40)]
    with SchemaRegistry(broker, topic="many") as one, SchemaRegistry(broker, topic="many") as other:
        apis = [Api(one.url), Api(other.url)]
        with ThreadPoolExecutor(20) as threads:
            ids = list(threads.map(lambda n: apis[n // 10 % 2].register("a", schemas[n]), range(40)))

        assert ids[:10] * 4 == ids
        assert list(range(1, 11)) == sorted(ids[:10]) == apis[0].get("/subjects/a/versions")


async def test_wrong_passwords_are_limited_and_hinder_no_password_that_was_accepted(monkeypatch):
    options = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN",
        "connection.failed.authentication.delay.ms": 0,
    }
    logins, log_in = [], access.Logins._log_in

    async def counted(self, credentials, *, is_proven):
        logins.append((credentials[0].password, is_proven))
        return await log_in(self, credentials, is_proven=is_proven)

    def test(api):
        def status(login):
            return Api(api.url, login=login).send("GET", "/schemas/types").status

        assert 200 == status("anne:anne-password")
        assert [401] * 5 + [429] * 2 == [status(f"anne:guess-{number}") for number in range(7)]
        assert (200, 6) == (status("anne:anne-password"), len(logins))
        monkeypatch.setattr(access, "SESSIONS_MAX", 2)
        monkeypatch.setattr(access, "REFUSAL_SECONDS", -1)
        assert [401] * 7 + [200] == [*map(status, ["own:stale-password"] * 7), status("own:own-password")]

        later = time.monotonic() + 60 + 1
        monkeypatch.setattr(access, "time", SimpleNamespace(monotonic=lambda: later))
        assert (200, ("anne-password", True)) == (status("anne:anne-password"), logins[-1])
        assert 401 == status("anne:guess-6")

    monkeypatch.setattr(access.Logins, "_log_in", counted)
    with Broker(options, kbroker_sasl_users="own=own-password,anne=anne-password") as broker:
        await beside(broker, test, Site(behind_proxy=True), Credentials("PLAIN", "own", "own-password"))


def test_the_failed_logins_of_one_address_stop_no_other_address():
    attempts = Attempts()

    admitted = [attempts.admit(f"user-{number}", 0, source="192.0.2.1") for number in range(101)]

    assert [True] * 100 + [False] == admitted
    assert attempts.admit("user-0", 0, source="192.0.2.2")
