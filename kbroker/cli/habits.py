"""Options and verbs of Kafka's own tools and kcat, with their names here. Imported when a command line was refused."""

from __future__ import annotations

import re

import click

_ADDRESS = "the cluster is given by -b HOST:PORT"
_PROPERTIES = "options of clients go into a file for --command-config"
_KEYS = "-K SEPARATOR is for keys"
_LINES = (
    "records come from stdin: echo VALUE | kbroker produce TOPIC, or for a file kbroker produce TOPIC < FILE"
)
_ENDS = "consume goes on until Ctrl-C; -e stops at what is there now, -n N after N records"
_TIMES = "--from takes a time, too: 1h, 10:30, 2026-11-24T10:00:00Z"

ELSEWHERE = {
    "--zookeeper": _ADDRESS,
    "--broker-list": _ADDRESS,
    "--bootstrap": _ADDRESS,
    "--bootstrap-servers": _ADDRESS,
    "--broker": _ADDRESS,
    "--brokers": _ADDRESS,
    "--producer.config": _PROPERTIES,
    "--consumer.config": _PROPERTIES,
    "--producer-property": _PROPERTIES,
    "--consumer-property": _PROPERTIES,
    "-X": _PROPERTIES,
    "-F": _PROPERTIES,
    "--property": f"{_KEYS}, and -f FORMAT for what else consume prints",
    "--formatter-property": f"{_KEYS}, and -f FORMAT for all else",
    "--reader-property": _KEYS,
    "--from-beginning": "consume begins there, unless --from says otherwise",
    "--offset": "--from OFFSET says where to begin",
    "--max-messages": "-n N stops after N records",
    "-c": "-n N stops after N records",
    "-J": "-o json prints JSON",
    "--json": "-o json prints JSON, and produce reads it with -i json",
    "--print-key": _KEYS,
    "--value": _LINES,
    "--message": _LINES,
    "--file": _LINES,
    "--follow": _ENDS,
    "--exit": _ENDS,
    "--timeout": _ENDS,
    "--timeout-ms": _ENDS,
    "--since": _TIMES,
    "--offset-reset": "--from says where to begin",
    "--tail": "--from -N begins N records before the end",
    "--isolation-level": "say --isolation read_committed",
    "--retention": "say -c retention.ms=MILLISECONDS, a day being 86400000",
    "--override": "say --set NAME=VALUE",
    "--properties": "say --config FILE",
    "--all-topics": "leave --topic out, and all topics are meant",
    "--to-earliest": "say --to beginning",
    "--to-latest": "say --to end",
    "--to-offset": "say --to OFFSET",
    "--to-datetime": "say --to TIME",
    "--by-duration": "say --to 1h for an hour ago",
    "--shift-by": "say --by N",
    "--dry-run": "that is what it does without --execute",
}

# Of produce alone: consume and the other verbs have an -f of their own, or none.
_OF_PRODUCE = {"-m": _LINES, "-f": _LINES, "-l": _LINES}

# Verbs of other tools, or in another order: `kbroker list topics`.
_VERBS = {
    **dict.fromkeys(("list", "ls"), "say kbroker topic list, or kbroker group list"),
    **dict.fromkeys(("describe", "show", "info"), "say kbroker topic describe, or kbroker group describe"),
    **dict.fromkeys(("create", "add"), "say kbroker topic create"),
    **dict.fromkeys(("delete", "rm"), "say kbroker topic delete, or kbroker group delete"),
    "alter": "say kbroker topic alter, or kbroker config set",
    "get": "say kbroker config get",
    "set": "say kbroker config set",
    **dict.fromkeys(("run", "serve", "server", "up"), "say kbroker start"),
    **dict.fromkeys(("broker", "brokers", "nodes"), "say kbroker cluster status, or kbroker start"),
    **dict.fromkeys(("stop", "down"), "Ctrl-C or SIGTERM stops kbroker start"),
    **dict.fromkeys(("status", "ping", "check", "health"), "say kbroker doctor, or kbroker cluster status"),
    **dict.fromkeys(("cat", "tail", "read", "subscribe"), "say kbroker consume"),
    **dict.fromkeys(("send", "publish", "write"), "say kbroker produce"),
    **dict.fromkeys(("offsets", "lag"), "say kbroker group describe"),
    **dict.fromkeys(("txn", "transactions"), "say kbroker transaction"),
    "help": "say kbroker --help",
    "version": "say kbroker --version",
}
# Within a group of verbs: each with those that it may mean, of which the group has one.
_SUBVERBS = {
    **dict.fromkeys(("show", "info", "get"), ("describe", "get", "status")),
    **dict.fromkeys(("health", "describe", "list", "brokers", "partitions"), ("status",)),
    **dict.fromkeys(("trim", "trim-prefix", "truncate", "purge"), ("delete-records",)),
    **dict.fromkeys(("decommission", "drain", "unregister", "delete"), ("remove",)),
    **dict.fromkeys(("rebalance", "reassign"), ("balance",)),
    **dict.fromkeys(("du", "logdirs"), ("size", "status")),
    **dict.fromkeys(("add-partitions", "alter-config"), ("alter",)),
    **dict.fromkeys(("rm", "remove", "drop"), ("delete",)),
    **dict.fromkeys(("new", "add"), ("create",)),
    **dict.fromkeys(("update", "change", "edit", "set"), ("alter", "set")),
    **dict.fromkeys(("reset", "seek", "rewind"), ("reset-offsets",)),
    **dict.fromkeys(("forceTerminateTransaction", "terminate", "fence"), ("abort",)),
}

# By the name of an option whose value was refused.
_OF_CONSUME = {
    "output": "where to begin is said by --from",
    "partitions": "several are given as -p 0 -p 1, and all without -p",
}


_NO_COMMAND = re.compile(r"No such command '([^']*)'")  # click has a class for it since 8.4 alone
_ADDRESS_ALONE = re.compile(r"Got unexpected extra argument \(\S+:[0-9]+\)")


def verb_elsewhere(word: str) -> str:
    """Return a hint to the verb that an unknown word stands for here; an empty string if none is known."""
    return _VERBS.get(word.lower(), "")


def with_hint(error: click.UsageError) -> click.UsageError:
    """The error, with what the option is called here where that is known."""
    ctx = error.ctx
    if ctx is None:
        return error
    if isinstance(error, click.NoSuchOption):
        hint = _hint(error.option_name, ctx)
    elif isinstance(error, click.BadParameter) and error.param is not None and ctx.info_name == "consume":
        hint = _OF_CONSUME.get(error.param.name or "", "")
    elif isinstance(ctx.command, click.Group) and (word := _NO_COMMAND.match(error.message)):
        meant = (verb for verb in _SUBVERBS.get(word[1], ()) if verb in ctx.command.commands)
        hint = next((f"say {ctx.command_path} {verb}" for verb in meant), "")
    elif isinstance(error, click.BadParameter) and error.param is not None and error.param.name == "kind":
        hint = f"it stands before the name, as in {ctx.command_path} topic NAME"
    elif _ADDRESS_ALONE.match(error.message):
        hint = _ADDRESS
    elif ctx.info_name == "start" and error.message.startswith("Got unexpected extra argument"):
        hint = "a file of options is given by --config FILE"
    else:
        return error
    if not hint:
        return error
    words = error.format_message() if isinstance(error, click.BadParameter) else error.message
    return click.UsageError(f"{words.rstrip('.')}: {hint}", ctx)


def _hint(option: str, ctx: click.Context) -> str:
    command, path = ctx.command, ctx.command_path
    if isinstance(command, click.Group):
        verb = option.lstrip("-")
        return f"say {path} {verb}" if verb in command.commands else ELSEWHERE.get(option, "")
    for param in command.params:
        if isinstance(param, click.Argument) and option.strip("-") in _names(param.name or ""):
            name = (param.name or "").removesuffix("s")
            return f"the {name} stands by itself, as in {path} {name.upper()}"
    if ctx.info_name == "start" and option in ("--node-id", "--broker-id"):
        return "say --set node.id=N"
    known = ELSEWHERE.get(option, "") or (_OF_PRODUCE.get(option, "") if ctx.info_name == "produce" else "")
    if (
        known
        or option.startswith("--")
        or not any(isinstance(param, click.Argument) for param in command.params)
    ):
        return known
    return f"a name that begins with a dash stands behind two, as in {path} -- {option}..."


def _names(argument: str) -> tuple[str, ...]:
    """Return the names that an option would have in place of the positional argument."""
    return argument, argument.removesuffix("s"), argument[:1]
