"""Hints that map the options and subcommands of Kafka's tools and kcat to kbroker's. Imported only after an error."""

from __future__ import annotations

import re
from collections.abc import Sequence
from difflib import SequenceMatcher

import click

from kbroker.text.spelling import may_propose

_ADDRESS = "Specify the cluster with -b HOST:PORT"
_PROPERTIES = "Put client properties in a file, and pass it with --command-config"
_KEYS = "Use -K SEPARATOR for keys"
_LINES = (
    "To send a value, run `echo VALUE | kbroker produce TOPIC`. To send a file as one record, run "
    "`kbroker produce TOPIC FILE`. To send each line as a record, run `kbroker produce TOPIC < FILE`"
)
_ENDS = "The command runs until Ctrl-C. Use -e to stop at the current end, or -n N to stop after N records"
_TIMES = "Use --from with a time, such as 1h, 10:30 or 2026-11-24T10:00:00Z"
_NEEDLESS = "This option is not needed, so you can omit it"
_LISTS = "Use `kbroker topic list`, `kbroker topic describe TOPIC` or `kbroker cluster status`"
_OFFSETS = (
    "To print the offset for a timestamp, run `kbroker consume TOPIC -p 0 --from @MILLISECONDS -e -n 1 "
    "--isolation read_uncommitted -f '%o\\n'`"
)

# Hints for unknown options that apply to every subcommand that connects to a cluster.
_OF_CLIENTS = {
    **dict.fromkeys(
        ("--zookeeper", "--broker-list", "--bootstrap", "--bootstrap-servers", "--broker", "--brokers"),
        _ADDRESS,
    ),
    **dict.fromkeys(
        ("--producer.config", "--consumer.config", "--producer-property", "--consumer-property", "-X", "-F"),
        _PROPERTIES,
    ),
    **dict.fromkeys(("-J", "--json"), "Use -o json to print JSON"),
}
# Hints for kcat's mode flags, and for those of its options that do not affect the records.
_OF_KCAT = {
    "-P": "Omit -P, and use `kbroker produce TOPIC`",
    "-C": "Omit -C, and use `kbroker consume TOPIC`",
    "-G": "Use `kbroker consume TOPIC -g GROUP`",
    "-L": _LISTS,
    "-Q": _OFFSETS,
    "-V": "Use `kbroker --version`",
    "-d": "To test a connection step by step, run `kbroker doctor`",
    **dict.fromkeys(("-q", "-v", "-E", "-u"), _NEEDLESS),
}
# Hints for other tools' options, by subcommand. A hint must mention only options that its subcommand has.
ELSEWHERE = {
    "produce": {
        **_OF_KCAT,
        **dict.fromkeys(("--value", "--message", "--file", "-m", "-f"), _LINES),
        **dict.fromkeys(("--property", "--reader-property"), _KEYS),
        **dict.fromkeys(
            ("--tombstone", "--null"), "To send a tombstone, run `echo KEY: | kbroker produce TOPIC -K : -Z`"
        ),
        **dict.fromkeys(("-J", "--json"), "Use -i json to read JSON lines, including the output of kcat -J"),
        **dict.fromkeys(
            ("-c", "--max-messages"), "To send N lines, run `head -n N FILE | kbroker produce TOPIC`"
        ),
        "-l": "To send each line of a file, run `kbroker produce TOPIC < FILE`",
        "-D": (
            "Each line is one record. To send a record that contains line breaks, run `kbroker produce "
            "TOPIC FILE`"
        ),
        "-T": "To keep a copy of the lines, run `tee COPY < FILE | kbroker produce TOPIC`",
        "-s": 'Bytes are sent unchanged. Pass them in a FILE, or with -i json as {"value_base64": "AAAD6w=="}',
        "-e": _NEEDLESS,
    },
    "consume": {
        **_OF_KCAT,
        **dict.fromkeys(("--property", "--formatter-property"), f"{_KEYS}, and -f FORMAT for other fields"),
        **dict.fromkeys(("-c", "--max-messages"), "Use -n N to stop after N records"),
        **dict.fromkeys(("--follow", "--exit", "--timeout", "--timeout-ms"), _ENDS),
        "--from-beginning": "The command starts at the beginning by default. Use --from to start elsewhere",
        "--offset": "Use --from OFFSET to set the start position",
        "--print-key": _KEYS,
        **dict.fromkeys(
            ("--grep", "--regex"), "Use --search TEXT to find text, or --filter with a JMESPath expression"
        ),
        "--since": _TIMES,
        "--offset-reset": "Use --from to set the start position",
        "--tail": "Use --from -N to start N records before the end",
        "--isolation-level": "Use --isolation read_committed, which is the default, or --isolation read_uncommitted",
        "-D": "Use -f '%s;' to end each record with a semicolon",
        "-O": "Use -f '%o %s\\n' to print offsets",
        "-Z": "Use -o json to print tombstones as null",
        "-s": (
            "Use --value-as int to decode values, or --key-as int to decode keys. See --help for the "
            "other formats"
        ),
        "-m": _NEEDLESS,
    },
    **{
        subcommand: {"--retention": "Use -c retention.ms=7d"}
        for subcommand in ("topic create", "topic alter")
    },
    "start": {
        **dict.fromkeys(("--node-id", "--broker-id"), "Use --set node.id=N"),
        "--override": "Use --set NAME=VALUE",
        "--properties": "Use --config FILE",
    },
    "apply": dict.fromkeys(
        ("--plan", "--preview", "--diff", "--dryrun", "--validate"),
        "Use --dry-run to show the plan, or --check to also exit with status 1 if there are changes",
    ),
    "dev": {"--override": "Use --set NAME=VALUE"},
    "group reset-offsets": {
        "--all-topics": "Omit --topic to reset all topics",
        "--to-earliest": "Use --to beginning",
        "--to-latest": "Use --to end",
        "--to-offset": "Use --to OFFSET",
        "--to-datetime": "Use --to TIME",
        "--by-duration": "Use --to 1h for an hour ago",
        "--shift-by": "Use --by N",
    },
}

# Hints for other tools' top-level commands, and for words in the wrong order, as in `kbroker list topics`.
_COMMAND_HINTS = {
    **dict.fromkeys(("list", "ls"), "Use `kbroker topic list` or `kbroker group list`"),
    **dict.fromkeys(
        ("describe", "show", "info"), "Use `kbroker topic describe TOPIC` or `kbroker group describe GROUP`"
    ),
    **dict.fromkeys(("create", "add"), "Use `kbroker topic create TOPIC`"),
    **dict.fromkeys(("delete", "rm"), "Use `kbroker topic delete TOPIC` or `kbroker group delete GROUP`"),
    "alter": "Use `kbroker topic alter TOPIC --config NAME=VALUE` or `kbroker config set topic TOPIC NAME=VALUE`",
    "get": "Use `kbroker config get topic TOPIC`",
    "set": "Use `kbroker config set topic TOPIC NAME=VALUE`",
    **dict.fromkeys(("run", "serve", "server", "up"), "Use `kbroker start`"),
    **dict.fromkeys(("broker", "brokers", "nodes"), "Use `kbroker cluster status` or `kbroker start`"),
    **dict.fromkeys(("stop", "down"), "To stop a broker, press Ctrl-C or send it SIGTERM"),
    **dict.fromkeys(
        ("status", "ping", "check", "health"), "Use `kbroker doctor` or `kbroker cluster status`"
    ),
    **dict.fromkeys(("cat", "tail", "read", "subscribe"), "Use `kbroker consume TOPIC`"),
    **dict.fromkeys(("send", "publish", "write"), "Use `kbroker produce TOPIC`"),
    "offsets": "Use `kbroker group describe GROUP`",
    "lag": "Use `kbroker group list` or `kbroker group describe GROUP`",
    **dict.fromkeys(("top", "rates", "throughput"), "Use `kbroker topic rates`"),
    **dict.fromkeys(("txn", "transactions"), "Use `kbroker transaction list`"),
    "help": "Use `kbroker --help`",
    "version": "Use `kbroker --version`",
}
# Maps each synonym of a subcommand to the subcommands that it may mean. The hint suggests the first of them that exists
# in the command group.
_SUBCOMMAND_SYNONYMS = {
    **dict.fromkeys(("show", "info", "get"), ("describe", "get", "status")),
    **dict.fromkeys(("health", "describe", "list", "brokers", "partitions"), ("status",)),
    "ls": ("list",),
    **dict.fromkeys(("trim", "trim-prefix", "truncate", "purge"), ("delete-records",)),
    **dict.fromkeys(("decommission", "unregister", "delete"), ("remove",)),
    **dict.fromkeys(("rebalance", "reassign"), ("balance",)),
    **dict.fromkeys(("du", "logdirs"), ("size", "status")),
    **dict.fromkeys(("top", "analyze", "stats", "throughput"), ("rates",)),
    **dict.fromkeys(("add-partitions", "alter-config"), ("alter",)),
    **dict.fromkeys(("rm", "remove", "drop"), ("delete", "remove")),
    **dict.fromkeys(("offset-delete", "offsets-delete", "remove-offsets"), ("delete-offsets",)),
    **dict.fromkeys(("new", "add"), ("create",)),
    **dict.fromkeys(("update", "alter", "change", "edit", "set"), ("alter", "set")),
    **dict.fromkeys(("reset", "seek", "rewind"), ("reset-offsets",)),
    **dict.fromkeys(("forceTerminateTransaction", "terminate", "fence"), ("abort",)),
}
# The rpk subcommands whose kbroker equivalent is a top-level command.
_MOVED_SUBCOMMANDS = {
    "topic consume": "consume TOPIC",
    "topic produce": "produce TOPIC",
    "cluster quotas": "quota",
}
# The minimum similarity at which a subcommand is suggested for an unknown word. It must exceed 0.77, the similarity of
# `remove` and `recover`.
_ALIKE = 0.8

# Hints for an invalid option value, by subcommand and parameter name.
_OF_VALUES = {
    (
        "consume",
        "output",
    ): "Use --from for the start position and --until for the end position. Write a timestamp as @MILLISECONDS",
    ("consume", "partitions"): "Use -p 0 -p 1 for several partitions, or omit -p for all partitions",
    ("produce", "partition"): "Omit -p to partition records by key",
    ("produce", "partitioner"): "Use crc32 for librdkafka's consistent_random, or murmur2 for murmur2_random",
}

# Hints, by subcommand, for a user who mistakes the TLS option `--key` for a record key.
_OF_KEY = {
    "produce": (
        "to set a record's key, use -k KEY, or put the key in the input line, as in `echo k1:value | "
        "kbroker produce TOPIC -K :`"
    ),
    "consume": "use -k KEY to print only the records with that key, or -K SEPARATOR to print keys",
}

_OF_RECORDS = ("produce", "consume")
# Match the message, because click has an exception class for this error only since version 8.4.
_NO_COMMAND = re.compile(r"No such command '([^']*)'")
_ADDRESS_ALONE = re.compile(r"Got unexpected extra argument \(\S+:[0-9]+\)")


def hint_for_command(word: str, subcommands: Sequence[str]) -> str:
    """Return a hint about the subcommand that the user may have meant by the unknown `word`."""
    return _COMMAND_HINTS.get(word.lower()) or _guess(word, subcommands)


def hint_for_key() -> str:
    """Return a hint, specific to the running command, for a `--key` value that is not a file."""
    ctx = click.get_current_context(silent=True)
    return _OF_KEY.get(_subcommand_of(ctx) if ctx else "", "check its path")


def with_hint(error: click.UsageError) -> click.UsageError:
    """Return the usage error with a hint appended, such as kbroker's name for the option, if a hint is known."""
    ctx = error.ctx
    if ctx is None:
        return error
    if isinstance(error, click.NoSuchOption):
        hint = _hint(error.option_name, ctx)
        similar = [each for each in error.possibilities or () if may_propose(error.option_name, each)]
        error = click.NoSuchOption(error.option_name, error.message, possibilities=similar, ctx=ctx)
    elif isinstance(error, click.BadParameter) and error.param is not None and ctx.info_name in _OF_RECORDS:
        hint = _OF_VALUES.get((ctx.info_name, error.param.name or ""), "")
    elif ctx.parent and isinstance(ctx.command, click.Group) and (word := _NO_COMMAND.match(error.message)):
        hint = _hint_for_subcommand(word[1], ctx.command.list_commands(ctx), ctx)
    elif isinstance(error, click.BadParameter) and error.param is not None and error.param.name == "kind":
        hint = f"Put the resource type before the name, as in `{ctx.command_path} topic NAME`"
    elif _ADDRESS_ALONE.match(error.message):
        hint = _ADDRESS
    elif ctx.info_name == "start" and error.message.startswith("Got unexpected extra argument"):
        hint = "Pass a configuration file with --config FILE"
    elif ctx.info_name == "dev" and error.message.startswith("Got unexpected extra argument"):
        hint = "Put --apply before each file"
    else:
        return error
    if not hint:
        return error
    words = error.format_message() if isinstance(error, click.BadParameter) else error.message
    return click.UsageError(f"{words.rstrip('.')}. {hint}", ctx)


def _hint_for_subcommand(word: str, subcommands: Sequence[str], ctx: click.Context) -> str:
    if moved := _MOVED_SUBCOMMANDS.get(f"{_subcommand_of(ctx)} {word}"):
        return f"Use `kbroker {moved}`"
    meant = (
        f"Use `{ctx.command_path} {subcommand}`"
        for subcommand in _SUBCOMMAND_SYNONYMS.get(word, ())
        if subcommand in subcommands
    )
    return next(meant, "") or _guess(word, subcommands)


def _guess(word: str, subcommands: Sequence[str]) -> str:
    """Suggest the subcommand of which `word` is a close misspelling, or else list all subcommands.

    The match is strict because a merely similar subcommand can be destructive, such as `delete` for `delete-config`, or
    `remove` for `move`.
    """
    word = word.lower()
    likeness = {
        subcommand: 1.0
        if sorted(word) == sorted(subcommand)
        else SequenceMatcher(None, word, subcommand).ratio()
        for subcommand in subcommands
        if abs(len(word) - len(subcommand)) <= 1
    }
    nearest = max(likeness, key=likeness.__getitem__, default="")
    return (
        f"Did you mean {nearest}?"
        if likeness.get(nearest, 0) >= _ALIKE
        else f"Available commands: {', '.join(subcommands)}"
    )


def _hint(option: str, ctx: click.Context) -> str:
    command, path = ctx.command, ctx.command_path
    if isinstance(command, click.Group) and (subcommand := option.lstrip("-")) in command.commands:
        return f"Use `{path} {subcommand}`"
    for param in command.params:
        if (
            isinstance(param, click.Argument)
            and param.name != "files"
            and option.strip("-") in _names(param.name or "")
        ):
            name = (param.name or "").removesuffix("s")
            return f"Pass the {name} as a positional argument, as in `{path} {name.upper()}`"
    own = {flag for param in command.params for flag in param.opts}
    known = (_OF_CLIENTS if "--command-config" in own else {}) | ELSEWHERE.get(_subcommand_of(ctx), {})
    if option in known:
        return known[option]
    if option == "--dry-run" and "--execute" in own:
        return "The command does a dry run unless you pass --execute"
    takes_names = any(isinstance(param, click.Argument) for param in command.params)
    if option.startswith("--") or not takes_names or ctx.info_name in _OF_RECORDS:
        return ""
    return f"If a name starts with a dash, put -- before it, as in `{path} -- {option}...`"


def _subcommand_of(ctx: click.Context) -> str:
    """Return a command's words after the program's name, such as "topic create"."""
    return ctx.command_path.removeprefix(ctx.find_root().command_path).strip()


def _names(argument: str) -> tuple[str, ...]:
    """Return the option names that a user might try instead of this positional argument, such as "topic" and "t"."""
    return argument, argument.removesuffix("s"), argument[:1]
