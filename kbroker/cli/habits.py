"""Options and verbs of Kafka's own tools and kcat, with their names here. Imported when a command line was refused."""

from __future__ import annotations

import re
from collections.abc import Sequence
from difflib import SequenceMatcher

import click

from kbroker.spelling import may_propose

_ADDRESS = "the cluster is given by -b HOST:PORT"
_PROPERTIES = "options of clients go into a file for --command-config"
_KEYS = "-K SEPARATOR is for keys"
_LINES = (
    "echo VALUE | kbroker produce TOPIC sends a value, kbroker produce TOPIC FILE a file as one record, "
    "and kbroker produce TOPIC < FILE each of its lines"
)
_ENDS = "consume goes on until Ctrl-C; -e stops at what is there now, -n N after N records"
_TIMES = "--from takes a time, too: 1h, 10:30, 2026-11-24T10:00:00Z"
_NEEDLESS = "leave it out"
_LISTS = "say kbroker topic list, kbroker topic describe TOPIC, or kbroker cluster status"
_OFFSETS = "kbroker consume TOPIC -p 0 --from @MILLISECONDS -e -n 1 -f '%o\\n' prints the offset at a time"

# Of every verb that is a client.
_OF_CLIENTS = {
    **dict.fromkeys(
        ("--zookeeper", "--broker-list", "--bootstrap", "--bootstrap-servers", "--broker", "--brokers"),
        _ADDRESS,
    ),
    **dict.fromkeys(
        ("--producer.config", "--consumer.config", "--producer-property", "--consumer-property", "-X", "-F"),
        _PROPERTIES,
    ),
    **dict.fromkeys(("-J", "--json"), "-o json prints JSON"),
}
# kcat's modes, and its options that change no record.
_OF_KCAT = {
    "-P": "say kbroker produce TOPIC, without -P",
    "-C": "say kbroker consume TOPIC, without -C",
    "-G": "say kbroker consume TOPIC -g GROUP",
    "-L": _LISTS,
    "-Q": _OFFSETS,
    "-V": "say kbroker --version",
    "-d": "kbroker doctor tests a connection step by step",
    **dict.fromkeys(("-q", "-v", "-E", "-u"), _NEEDLESS),
}
# By the verb: a hint must name only options that the verb has, and be true of it.
ELSEWHERE = {
    "produce": {
        **_OF_KCAT,
        **dict.fromkeys(("--value", "--message", "--file", "-m", "-f"), _LINES),
        **dict.fromkeys(("--property", "--reader-property"), _KEYS),
        **dict.fromkeys(
            ("--tombstone", "--null"), "echo KEY: | kbroker produce TOPIC -K : -Z sends a tombstone"
        ),
        **dict.fromkeys(("-J", "--json"), "-i json reads lines of JSON, also those of kcat -J"),
        **dict.fromkeys(("-c", "--max-messages"), "head -n N FILE | kbroker produce TOPIC sends N lines"),
        "-l": "kbroker produce TOPIC < FILE sends each line of a file",
        "-D": "a record is a line; one with line ends in it goes as a file: kbroker produce TOPIC FILE",
        "-T": "tee COPY < FILE | kbroker produce TOPIC keeps a copy of the lines",
        "-s": 'bytes are sent as they are: give them as a FILE, or with -i json as {"value_base64": "AAAD6w=="}',
        "-e": _NEEDLESS,
    },
    "consume": {
        **_OF_KCAT,
        **dict.fromkeys(("--property", "--formatter-property"), f"{_KEYS}, and -f FORMAT for all else"),
        **dict.fromkeys(("-c", "--max-messages"), "-n N stops after N records"),
        **dict.fromkeys(("--follow", "--exit", "--timeout", "--timeout-ms"), _ENDS),
        "--from-beginning": "consume begins there, unless --from says otherwise",
        "--offset": "--from OFFSET says where to begin",
        "--print-key": _KEYS,
        **dict.fromkeys(("--grep", "--regex"), "--search TEXT finds a text, and --filter takes JMESPath"),
        "--since": _TIMES,
        "--offset-reset": "--from says where to begin",
        "--tail": "--from -N begins N records before the end",
        "--isolation-level": "say --isolation read_committed",
        "-D": "-f '%s;' ends each record with ;",
        "-O": "-f '%o %s\\n' prints offsets",
        "-Z": "-o json prints null for a tombstone",
        "-s": "--value-as int decodes values, and --key-as int keys; --help lists the other formats",
        "-m": _NEEDLESS,
    },
    **{verb: {"--retention": "say -c retention.ms=7d"} for verb in ("topic create", "topic alter")},
    "start": {
        **dict.fromkeys(("--node-id", "--broker-id"), "say --set node.id=N"),
        "--override": "say --set NAME=VALUE",
        "--properties": "say --config FILE",
    },
    "apply": dict.fromkeys(
        ("--plan", "--preview", "--diff", "--dryrun", "--validate"),
        "--dry-run shows the plan, and --check also ends with 1 if it has changes",
    ),
    "dev": {"--override": "say --set NAME=VALUE"},
    "group reset-offsets": {
        "--all-topics": "leave --topic out, and all topics are meant",
        "--to-earliest": "say --to beginning",
        "--to-latest": "say --to end",
        "--to-offset": "say --to OFFSET",
        "--to-datetime": "say --to TIME",
        "--by-duration": "say --to 1h for an hour ago",
        "--shift-by": "say --by N",
    },
}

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
    "offsets": "say kbroker group describe",
    "lag": "say kbroker group list, or kbroker group describe",
    **dict.fromkeys(("top", "rates", "throughput"), "say kbroker topic rates"),
    **dict.fromkeys(("txn", "transactions"), "say kbroker transaction"),
    "help": "say kbroker --help",
    "version": "say kbroker --version",
}
# Within a group of verbs: each with those that it may mean, of which the group has one.
_SUBVERBS = {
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
# rpk's verbs whose work another command does here.
_MOVED_VERBS = {"topic consume": "consume TOPIC", "topic produce": "produce TOPIC", "cluster quotas": "quota"}
# How alike a word must be to a verb to be taken for it. `remove` and `recover` have 0.77.
_ALIKE = 0.8

# By the verb, and the name of an option whose value was refused.
_OF_VALUES = {
    (
        "consume",
        "output",
    ): "where to begin is said by --from, where to stop by --until, and a time as @MILLISECONDS",
    ("consume", "partitions"): "several are given as -p 0 -p 1, and all without -p",
    ("produce", "partition"): "without -p, keys choose the partitions",
    ("produce", "partitioner"): "librdkafka's consistent_random is crc32, and its murmur2_random is murmur2",
}

# By the verb: what a user may want who gives `--key`, the option for TLS, something that is no file.
_OF_KEY = {
    "produce": "the key of a record is given by -k KEY, or stands in its line: echo k1:value | kbroker produce TOPIC -K :",
    "consume": "-k KEY prints only the records with this key, and -K SEPARATOR prints keys",
}

_OF_RECORDS = ("produce", "consume")
_NO_COMMAND = re.compile(r"No such command '([^']*)'")  # click has a class for it since 8.4 alone
_ADDRESS_ALONE = re.compile(r"Got unexpected extra argument \(\S+:[0-9]+\)")


def hint_for_verb(word: str, verbs: Sequence[str]) -> str:
    """Return a hint to the verb that an unknown first word stands for here."""
    return _VERBS.get(word.lower()) or _guess(word, verbs)


def hint_for_key() -> str:
    """Return a hint for a `--key` that names no file, in terms of the running command."""
    ctx = click.get_current_context(silent=True)
    return _OF_KEY.get(_verb_of(ctx) if ctx else "", "check its path")


def with_hint(error: click.UsageError) -> click.UsageError:
    """The error, with what the option is called here where that is known."""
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
        hint = _hint_for_subverb(word[1], ctx.command.list_commands(ctx), ctx)
    elif isinstance(error, click.BadParameter) and error.param is not None and error.param.name == "kind":
        hint = f"it stands before the name, as in {ctx.command_path} topic NAME"
    elif _ADDRESS_ALONE.match(error.message):
        hint = _ADDRESS
    elif ctx.info_name == "start" and error.message.startswith("Got unexpected extra argument"):
        hint = "a file of options is given by --config FILE"
    elif ctx.info_name == "dev" and error.message.startswith("Got unexpected extra argument"):
        hint = "each file needs an --apply before it"
    else:
        return error
    if not hint:
        return error
    words = error.format_message() if isinstance(error, click.BadParameter) else error.message
    return click.UsageError(f"{words.rstrip('.')}: {hint}", ctx)


def _hint_for_subverb(word: str, verbs: Sequence[str], ctx: click.Context) -> str:
    if moved := _MOVED_VERBS.get(f"{_verb_of(ctx)} {word}"):
        return f"say kbroker {moved}"
    meant = (f"say {ctx.command_path} {verb}" for verb in _SUBVERBS.get(word, ()) if verb in verbs)
    return next(meant, "") or _guess(word, verbs)


def _guess(word: str, verbs: Sequence[str]) -> str:
    """Name the verb that was misspelt, or else all verbs.

    A merely similar verb may destroy more than the user meant: `delete` for `delete-config`, or `remove` for `move`.
    """
    word = word.lower()
    likeness = {
        verb: 1.0 if sorted(word) == sorted(verb) else SequenceMatcher(None, word, verb).ratio()
        for verb in verbs
        if abs(len(word) - len(verb)) <= 1
    }
    nearest = max(likeness, key=likeness.__getitem__, default="")
    return (
        f"did you mean {nearest}?"
        if likeness.get(nearest, 0) >= _ALIKE
        else f"choose among {', '.join(verbs)}"
    )


def _hint(option: str, ctx: click.Context) -> str:
    command, path = ctx.command, ctx.command_path
    if isinstance(command, click.Group) and (verb := option.lstrip("-")) in command.commands:
        return f"say {path} {verb}"
    for param in command.params:
        if (
            isinstance(param, click.Argument)
            and param.name != "files"
            and option.strip("-") in _names(param.name or "")
        ):
            name = (param.name or "").removesuffix("s")
            return f"the {name} stands by itself, as in {path} {name.upper()}"
    own = {flag for param in command.params for flag in param.opts}
    known = (_OF_CLIENTS if "--command-config" in own else {}) | ELSEWHERE.get(_verb_of(ctx), {})
    if option in known:
        return known[option]
    if option == "--dry-run" and "--execute" in own:
        return "that is what it does without --execute"
    takes_names = any(isinstance(param, click.Argument) for param in command.params)
    if option.startswith("--") or not takes_names or ctx.info_name in _OF_RECORDS:
        return ""
    return f"a name that begins with a dash stands behind two, as in {path} -- {option}..."


def _verb_of(ctx: click.Context) -> str:
    """Return a command's words after the program's name, such as "topic create"."""
    return ctx.command_path.removeprefix(ctx.find_root().command_path).strip()


def _names(argument: str) -> tuple[str, ...]:
    """Return the names that an option would have in place of the positional argument."""
    return argument, argument.removesuffix("s"), argument[:1]
