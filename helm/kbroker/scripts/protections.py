"""Finds what a change takes away from the running release, by comparing their options. Pure.

Helm resets each value that an upgrade does not pass, and a chart cannot tell a reset value from a chosen one.
"""

from collections.abc import Iterator
from math import inf
from typing import Any

from options import Options

# The options of the default retention, in order of precedence, with their unit in milliseconds.
AGE = {"log.retention.ms": 1, "log.retention.minutes": 60_000, "log.retention.hours": 3_600_000}
DEFAULT_AGE_MS = 168 * 3_600_000
POLICY = "log.cleanup.policy"
BUCKET = "kbroker.bucket.url"


def dropped(old: Options, new: Options) -> Iterator[str]:
    """Yield a sentence for each protection that a broker with the `old` options would lose."""
    for name in omitted(old.chosen(), new.chosen()):
        yield f"the values no longer set {name}, so topics would lose records unless you set a new value"
    if old.value(BUCKET) and not new.value(BUCKET):
        yield "the values no longer set bucket.url, so backups and tiering would stop"
    had, has = _listeners(old), _listeners(new)
    for name in had.keys() & has.keys():
        if lost := sorted(had[name] - has[name]):
            yield f"listeners.{name} would lose {' and '.join(lost)}"


def omitted(old: Options, new: Options) -> Iterator[str]:
    """Yield the omitted options that kept records for longer. As for a broker, only a new value replaces an option."""
    had, has = old.among(AGE), new.among(AGE)
    is_replaced = any(name not in had or had[name] not in (None, text) for name, text in has.items())
    if had and (name := next(iter(had))) not in has and not is_replaced and _age_ms(had) > _age_ms(has):
        yield name
    policy = old.among([POLICY]).get(POLICY, "delete")
    if "delete" not in (policy or "") and not new.among([POLICY]):
        yield POLICY


def _age_ms(options: dict[str, str | None]) -> float:
    """Return the retention that these options set. An unknown value may be unlimited."""
    for name, text in options.items():
        return int(text) * AGE[name] if text and text.isdecimal() else inf
    return DEFAULT_AGE_MS


def _listeners(options: Options) -> dict[str, set[str]]:
    """Return the protections of each listener, by its name in the values."""
    protocols = dict(
        each.partition(":")[::2] for each in options.value("listener.security.protocol.map").split(",")
    )
    names = {
        "client": "CLIENT",
        "external": "EXTERNAL",
        "interbroker": options.value("inter.broker.listener.name"),
    }
    found = {}
    for key, name in names.items():
        if protocol := protocols.get(name):
            has_tls = protocol.endswith("SSL")
            by_certificate = options.value(f"listener.name.{name.lower()}.ssl.client.auth") == "required"
            protections = {"TLS": has_tls, "authentication": protocol.startswith("SASL") or by_certificate}
            found[key] = {each for each, has in protections.items() if has}
    return found


def misguessed(network: dict[str, Any], installed: dict[str, Any], *, has_console: bool) -> str | None:
    """Return the harm of a NetworkPolicy that was rendered as for a new release, or None. See _network.tpl."""
    # Charts before 0.26 recorded nothing, and had no policy for the console.
    old = installed.get("network") or network | {"admits": "all", "openConsole": has_console}
    if network["guessesAdmits"] and old["admits"] != network["admits"]:
        is_asked = old["admits"] == "all" and network["peers"] not in ("", old["peers"])
        has_logins_now = old["admits"] == "namespace" and not old["peers"]
        if not (is_asked or has_logins_now):
            return (
                "the chart cannot look up who may connect to the running release, so this upgrade could "
                "change that. Set networkPolicy.allowExternal=true to admit every source. Or set it to "
                "false, and list your clients in networkPolicy.clientsFrom"
            )
    if network["guessesConsole"] and old["openConsole"]:
        return (
            "the console admits every source, and this upgrade could cut off its ingress. Set "
            "networkPolicy.allowExternalConsole=true to keep that, or false to admit only the brokers' clients"
        )
    return None
