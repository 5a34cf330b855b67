"""`kbroker acl ...`: the subcommands `allow`, `deny`, `list` and `remove`."""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import click

from kbroker.cli.arguments import complete_groups, complete_topics
from kbroker.cli.common import Failure, Session, refuse_dashes, remote, yes_option
from kbroker.cli.terminal.help_layout import Group
from kbroker.cli.terminal.output import (
    PROSE,
    Column,
    Table,
    did_you_mean,
    heading,
    printable,
    prints,
)
from kbroker.config.addresses import plain_host
from kbroker.errors import ErrorCode, KafkaError
from kbroker.security.acl_hosts import as_stored, network_of
from kbroker.security.acls import (
    ANY,
    CLUSTER_NAME,
    EVERYBODY,
    OPERATIONS_OF,
    WILDCARD,
    Acl,
    AclFilter,
    Operation,
    Pattern,
    Permission,
    Resource,
)

if TYPE_CHECKING:
    from kbroker.client.admin.topic_access import Access

Named = tuple[Resource, str, Pattern]

# Aliases for the ACL operations that producers and consumers need.
ROLES = {"produce": Operation.WRITE, "consume": Operation.READ}
WORDS = ROLES | {each.name.lower().replace("_", "-"): each for each in Operation}
ACLS = Table(
    "One row for each ACL.",
    Column("principal", "principal", "The user, as `User:NAME`."),
    Column("host", "host", "The client's address or network, or `*`."),
    Column("permission", "permission", "`ALLOW` or `DENY`."),
    Column("operation", "operation", "The operation, such as `READ`."),
    Column("resource_type", "resource type", "`TOPIC`, `GROUP`, `TRANSACTIONAL_ID` or `CLUSTER`."),
    Column("pattern", "pattern", "`LITERAL` or `PREFIXED`."),
    Column("resource", "resource", "The resource's name or prefix, or `*`."),
)
READERS = Table(
    "With --readers, one row for each user and host that the ACLs or the brokers' options treat differently. The row "
    "with the most specific user and host applies.",
    Column("topic", "topic", "The topic's name."),
    Column("principal", "principal", "The user, or `User:*` for all users that have no row."),
    Column("host", "host", "The client's address or network, or `*` for all other addresses."),
    Column(
        "may_read", "may read", "Whether the user may read the topic. Missing if a hidden option decides."
    ),
    Column("reason", "reason", "The ACLs or the option that decide.", PROSE),
)


def _principal(ctx: click.Context, param: click.Parameter, name: str | None) -> str | None:
    if name is None:
        return None
    refuse_dashes(ctx, param, name)
    from kbroker.client.admin.acls import principal_of

    name = principal_of(name).removeprefix("User:")
    if not name or name != name.strip() or not name.isprintable():
        raise click.BadParameter(
            f"{name!r} is empty, contains an invisible character, or starts or ends with a space"
        )
    return f"User:{name}"


def _operations(ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> list[Operation]:
    """Parse operation names, ignoring case. Commas and Kafka's spelling, such as DescribeConfigs, are accepted."""
    known = {word.replace("-", ""): operation for word, operation in WORDS.items()}
    found = []
    for word in " ".join(given).replace(",", " ").split() or given:
        operation = known.get(re.sub("[-_]", "", word.lower()))
        if operation is None:
            raise click.BadParameter(
                f"{word!r} is not a valid operation{did_you_mean(word, WORDS, otherwise=', '.join(WORDS))}"
            )
        found.append(operation)
    return found


def _complete_operations(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    return [word for word in WORDS if word.startswith(incomplete.lower())]


def _host(host: str) -> str:
    try:
        return as_stored(host)
    except ValueError as error:
        raise click.UsageError(f"--host {error}") from None


def _meaning(host: str) -> object:
    """Return a value that is equal for all spellings of the IP address or network range in an ACL's host field."""
    return network_of(host) or plain_host(host).partition("%")[0]


def with_resources(command: Callable[..., None]) -> Callable[..., None]:
    """Add options such as --topic and --group to a command, and pass their values as the argument `resources`."""

    @click.option(
        "-t",
        "--topic",
        multiple=True,
        metavar="NAME",
        shell_complete=complete_topics,
        help="Select this topic, or all with '*'. Repeatable.",
    )
    @click.option(
        "-g",
        "--group",
        multiple=True,
        metavar="NAME",
        shell_complete=complete_groups,
        help="Select this group, or all with '*'. Repeatable.",
    )
    @click.option(
        "--transactional-id", multiple=True, metavar="NAME", help="Select this transactional id. Repeatable."
    )
    @click.option("--cluster", is_flag=True, help="Select the cluster resource.")
    @click.option("--prefixed", is_flag=True, help="Treat the resource names as prefixes.")
    @functools.wraps(command)
    def naming(cluster: bool, prefixed: bool, **given: Any) -> None:
        pattern = Pattern.PREFIXED if prefixed else Pattern.LITERAL
        resources: list[Named] = [
            (kind, name, pattern)
            for kind in (Resource.TOPIC, Resource.GROUP, Resource.TRANSACTIONAL_ID)
            for name in given.pop(kind.name.lower())
        ]
        if prefixed and not resources:
            raise click.UsageError("--prefixed needs --topic, --group or --transactional-id")
        if cluster:
            resources.append((Resource.CLUSTER, CLUSTER_NAME, Pattern.LITERAL))
        command(resources=resources, **given)

    return naming


host_option = click.option(
    "--host",
    "hosts",
    multiple=True,
    metavar="IP[/N]",
    help="Match only clients at this IP address or in this network. Repeatable.",
)


@click.group(cls=Group)
def acl() -> None:
    """Create, list and remove ACLs, which allow or deny operations to users.

    USER is a name, or '*' for all users. The operations are produce (or write), consume (or read), create, delete,
    alter, describe, describe-configs, alter-configs and all.
    """


def _warn_of_denial(session: Session, denial: Acl) -> None:
    from kbroker.provisioning.commands import command_for

    warning = (
        f"warning: Access is still denied, because the existing {denial.in_a_line()} overrides any ALLOW. "
        f"If you no longer need that DENY, run {command_for(denial, session.commands, removes=True)}"
    )
    click.echo(printable(warning), err=True)


def _lockout_refusal(session: Session, caller: str, *, is_denied: bool) -> Failure:
    if is_denied:
        fix = "Narrow the DENY"
    else:
        grant = session.commands.line("acl allow", caller, "all", options=["--cluster"])
        fix = f"The cluster is open to you only while it has no ACL, so first run `{grant}`"
    return Failure(
        printable(
            f"nothing was changed, because {caller}, the current user, would lose ALTER on the cluster, and could no "
            f"longer change ACLs. {fix}. You can also log in as a super user, or pass --force to create the ACLs anyway"
        )
    )


def _add_command(permission: Permission, help: str) -> None:
    @acl.command(permission.name.lower(), help=help)
    @click.argument("user", callback=_principal)
    @click.argument(
        "operations", nargs=-1, required=True, callback=_operations, shell_complete=_complete_operations
    )
    @with_resources
    @host_option
    @click.option(
        "--force", is_flag=True, help="Create the ACLs even if you lose the permission to change ACLs."
    )
    @remote
    @prints(ACLS)
    async def add(
        session: Session,
        user: str,
        operations: list[Operation],
        resources: list[Named],
        hosts: tuple[str, ...],
        force: bool,
    ) -> None:
        from kbroker.client.admin import acls
        from kbroker.client.preview.lockouts import lockouts_by
        from kbroker.client.preview.unknown_names import unknown_in_acls

        addresses = [_host(host) for host in hosts or (WILDCARD,)]
        new = sorted(
            {
                Acl(*named, user, host, operation, permission)
                for named, operation in _pairs(resources, operations)
                for host in addresses
            }
        )
        async with session.cluster() as cluster:
            lockouts = await lockouts_by(cluster, new)
            if lockouts.caller and not force:
                raise _lockout_refusal(session, lockouts.caller, is_denied=lockouts.is_denied)
            # Check the names before creating the ACLs, which may revoke the caller's permission to look them up.
            unknown = await unknown_in_acls(cluster, new)
            denials = await acls.overriding_denials(cluster, new)
            await acls.create(cluster, new)
        session.show(ACLS, map(Acl.in_words, new))
        for name, finding, known in unknown:
            click.echo(printable(f"warning: {finding}{did_you_mean(name, known)}"), err=True)
        for warning in lockouts.warnings:
            click.echo(printable(f"warning: {warning}"), err=True)
        for denial in denials:
            _warn_of_denial(session, denial)
        readable = {each.resource for each in new if each.operation is Operation.READ}
        if permission is Permission.ALLOW and readable == {Resource.TOPIC}:
            line = session.commands.line(
                "acl allow", user.removeprefix("User:"), "consume", options=["--group", "NAME"]
            )
            click.echo(
                "to consume as a member of a group, the user also needs access to that group. Grant it with "
                f"`{line}`",
                err=True,
            )


_add_command(
    Permission.ALLOW,
    """Allow a user to perform operations on resources.

    A consumer needs the consume operation on its topics and on its group. `kbroker acl --help` lists the
    operations. If the user or topic is unknown, the ACLs are still created, with a warning. The command
    refuses ACLs that would take away your own permission to change ACLs.

    \b
    Examples:
      kbroker acl allow ann produce --topic orders
      kbroker acl allow bob consume --topic shop. --group shop. --prefixed
    """,
)
_add_command(
    Permission.DENY,
    """Prevent a user from performing operations on resources.

    A DENY ACL overrides all ALLOW ACLs, and applies to open connections at once. The command refuses ACLs that would
    take away your own permission to change ACLs.

    \b
    Examples:
      kbroker acl deny bob consume --topic shop.salaries
      kbroker acl deny '*' all --topic '*' --host 192.0.2.0/24
    """,
)


def _pairs(resources: list[Named], operations: list[Operation]) -> list[tuple[Named, Operation]]:
    """Pair each resource with those `operations` that are valid for its type.

    Raises UsageError if a resource has no valid operation, or an operation is valid for none of the resources. Such an
    ACL would never apply.
    """
    if not resources:
        raise click.UsageError(
            "no resource was specified. Use --topic, --group, --transactional-id or --cluster"
        )
    pairs = [
        (named, each)
        for named in resources
        for each in operations
        if each is Operation.ALL or OPERATIONS_OF[named[0]] >> each & 1
    ]
    for named in resources:
        _check_name(*named)
        if all(named != paired for paired, _ in pairs):
            has = ", ".join(word for word, each in WORDS.items() if OPERATIONS_OF[named[0]] >> each & 1)
            raise click.UsageError(f"the valid operations for a {named[0].name.lower()} are {has}")
    for operation in operations:
        if all(operation is not paired for _, paired in pairs):
            raise click.UsageError(
                f"the operation {operation.name.lower()} does not apply to these resources. Remove it "
                "from the command"
            )
    return pairs


def _check_name(resource: Resource, name: str, pattern: Pattern) -> None:
    if name == WILDCARD and pattern is Pattern.LITERAL:
        return
    if WILDCARD in name:
        raise click.UsageError(
            f"invalid wildcard in {name!r}. To match all names, use '*' without --prefixed. To match a "
            "prefix, omit the * and use --prefixed"
        )
    if not name or (resource is Resource.TOPIC and not re.fullmatch(r"[A-Za-z0-9._-]+", name)):
        raise click.UsageError(
            f"invalid {resource.name.lower()} name {name!r}. To specify several names, repeat the option"
        )


@acl.command("list")
@click.argument("user", required=False, callback=_principal)
@with_resources
@click.option("--readers", is_flag=True, help="List only who may read the topics, instead of the ACLs.")
@remote
@prints(ACLS, READERS)
async def list_(session: Session, user: str | None, resources: list[Named], readers: bool) -> None:
    """List all ACLs, or those that apply to a user or a resource.

    Wildcard and prefixed ACLs are listed too if they match. For a topic, the command also says who may read it,
    including super users and the effect of DENY ACLs. If the output is piped or JSON, that answer goes to stderr unless
    you pass --readers.

    \b
    Examples:
      kbroker acl list
      kbroker acl list ann --topic orders
      kbroker acl list --topic orders --readers
    """
    from kbroker.client.admin import acls, topic_access

    topics = topic_access.topics_among(resources)
    if readers and (not topics or len(topics) < len(set(resources))):
        raise click.UsageError("--readers needs --topic with a topic's full name, and no other resource")
    async with session.cluster() as cluster:
        try:
            of_all_users = await acls.applying_to(cluster, None, resources)
        except KafkaError as error:
            if error.code is ErrorCode.SECURITY_DISABLED and topics:
                raise KafkaError(error.code, f"every client may read every topic. {error.message}") from None
            raise
        found = acls.of_principal(of_all_users, user)
        ignored = await acls.ignored(cluster, found)
        access, gaps = await topic_access.readers_of(cluster, topics, of_all_users, user)
    if readers:
        session.show(READERS, [row._asdict() for row in access])
    else:
        session.show(ACLS, map(Acl.in_words, found))
        _add_readers(session, access)
    if ignored:
        gaps.append(f"this cluster ignores ACLs whose host is a network range until you {acls.UPGRADE}")
    for gap in gaps:
        click.echo(f"warning: {gap}", err=True)


def _add_readers(session: Session, access: Sequence[Access]) -> None:
    """Print who may read after the ACLs. Scripts expect only ACLs on stdout, so they get the answer on stderr."""
    if access and session.is_for_people:
        click.echo()
        heading("Who may read (the row with the most specific user and host applies)")
        session.show(READERS, [row._asdict() for row in access])
        return
    for row in access:
        who = "other users" if row.principal == EVERYBODY else row.principal
        who += f" from {row.host}" * (row.host != WILDCARD)
        verb = {True: "may", False: "may not", None: "might"}[row.may_read]
        click.echo(printable(f"{who} {verb} read {row.topic}: {row.reason}"), err=True)


@acl.command()
@click.argument("user", callback=_principal)
@click.argument("operations", nargs=-1, callback=_operations, shell_complete=_complete_operations)
@with_resources
@host_option
@click.option("--deny", is_flag=True, help="Remove DENY ACLs instead of ALLOW ACLs.")
@click.option("--if-exists", is_flag=True, help="Succeed even if no ACL matches.")
@yes_option
@remote
@prints(ACLS)
async def remove(
    session: Session,
    user: str,
    operations: list[Operation],
    resources: list[Named],
    hosts: tuple[str, ...],
    deny: bool,
    if_exists: bool,
) -> None:
    """Remove a user's ACLs.

    Operations and resources must match exactly. Without them, all ALLOW ACLs of the user are removed.

    \b
    Examples:
      kbroker acl remove ann produce --topic orders
      kbroker acl remove bob --deny
    """
    from kbroker.client.admin import acls

    permission = Permission.DENY if deny else Permission.ALLOW
    patterns: Sequence[tuple[int, str | None, int]] = resources or [(ANY, None, ANY)]
    meant = set(map(_meaning, hosts))
    async with session.cluster() as cluster:
        found = await acls.describe(
            cluster, [AclFilter(*named, user, permission=permission) for named in patterns]
        )
        found = [
            each
            for each in found
            if (not operations or each.operation in operations)
            and (not hosts or _meaning(each.host) in meant)
        ]
        if not found and not if_exists:
            raise Failure(
                f"no matching {permission.name} ACL was found for {printable(user)}. Run "
                f"`{session.commands.line('acl list')}` to see all ACLs"
            )
        if found:
            session.confirm(f"remove {len(found)} ACL{'s' * (len(found) != 1)} of {user}?")
            await acls.delete(cluster, found)
    session.show(ACLS, map(Acl.in_words, found))
