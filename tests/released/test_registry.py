"""The topics that registries of releases wrote, with what was sent to them and what they answered."""

import json
from pathlib import Path

import pytest

from kbroker.testing import Broker, SchemaRegistry
from tests.support.registry import Api

DATA = Path(__file__).parent / "data"


@pytest.mark.parametrize(("folder", "next_id"), [("9", 9), ("10", 10)])
def test_each_schema_keeps_its_id_its_guid_and_its_text(folder, next_id):
    stored = json.loads((DATA / folder / "registry" / "schemas.json").read_text())
    with Broker() as broker:
        broker.create_topic("_schemas", config={"cleanup.policy": "compact"})
        for key, value in stored["records"]:
            broker.produce("_schemas", value, key=key)

        with SchemaRegistry(broker) as registry:
            api = Api(registry.url)

            for each in stored["registered"]:
                response = each["answer"]
                assert (
                    response
                    == api.get(f"/schemas/ids/{response['id']}")
                    == api.get(f"/schemas/guids/{response['guid']}")
                )
                assert response == api.ok("POST", f"/subjects/{each['subject']}/versions", each["sent"])
            assert next_id == api.register("new", '"double"')
