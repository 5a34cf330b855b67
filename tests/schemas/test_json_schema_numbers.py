"""Numbers in a JSON Schema that no binary float has."""

import pytest

from kbroker.schemas import InvalidSchema, incompatibilities, parse
from kbroker.schemas.data import BadData, codec_of

AMOUNT = '{"type":"number","title":"é","maximum":9999999999999999.99,"examples":[1.5,{"b":null,"a":true}]}'


def test_a_number_keeps_its_digits_in_the_text_and_in_validation():
    parsed = parse("JSON", AMOUNT.replace("1.5", "1.50").replace(",", ", "))

    assert AMOUNT == parsed.text
    assert parsed.normalized_text.startswith(
        '{"examples":[1.5,{"a":true,"b":null}],"maximum":9999999999999999.99'
    )
    codec_of(parsed).encode("9999999999999999.99")
    with pytest.raises(BadData, match="maximum"):
        codec_of(parsed).encode("10000000000000000")


def test_bounds_are_compared_by_their_digits():
    wide, narrow = parse("JSON", AMOUNT), parse("JSON", AMOUNT.replace(".99", ".98"))

    assert [] == incompatibilities(reader=wide, writer=narrow)
    [reason] = incompatibilities(reader=narrow, writer=wide)
    assert "maximum 9999999999999999.98" in reason.reason


def test_a_schema_finds_the_rounded_text_that_an_earlier_release_stored_of_it():
    stored = parse("JSON", AMOUNT.replace("9999999999999999.99", "1e+16"))

    assert stored.identity in parse("JSON", AMOUNT).identities(normalize=False, is_look_up=False)


@pytest.mark.parametrize("is_lenient", [False, True])
def test_a_schema_evolves_from_the_rounded_text_that_an_earlier_release_stored_of_it(is_lenient):
    stored = parse("JSON", AMOUNT.replace("9999999999999999.99", "1e+16"))

    def is_compatible(text):
        return not incompatibilities(reader=parse("JSON", text), writer=stored, is_lenient=is_lenient)

    assert (True, False) == (is_compatible(AMOUNT), is_compatible(AMOUNT.replace(":9999", ":8999")))


@pytest.mark.parametrize("number", ["1e-4000", "1e-999999999", "1e-" + "9" * 30, "0." + "1" * 5000])
def test_a_number_whose_digits_would_fill_the_memory_is_refused(number):
    with pytest.raises(InvalidSchema, match="too many digits"):
        parse("JSON", f'{{"multipleOf":{number}}}')
