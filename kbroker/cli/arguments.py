"""Arguments that name topics, groups and subjects, with their completion. Imports the client only when a shell asks."""

from __future__ import annotations

import click

from kbroker.cli.common import refuse_dashes


def complete_topics(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    """Topic names that begin so, if a cluster answers at once."""
    from kbroker.cli.completion import topics_of

    return topics_of(ctx.params, incomplete)


def complete_groups(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    """Groups that begin so, if a cluster answers at once."""
    from kbroker.cli.completion import groups_of

    return groups_of(ctx.params, incomplete)


def complete_subjects(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    """Subjects that begin so, if a schema registry answers at once."""
    from kbroker.cli.completion import subjects_of

    return subjects_of(ctx.params, incomplete)


group_argument = click.argument("group", shell_complete=complete_groups, callback=refuse_dashes)
topic_argument = click.argument("topic", shell_complete=complete_topics, callback=refuse_dashes)
topics_argument = click.argument(
    "topics", nargs=-1, metavar="[TOPIC]...", shell_complete=complete_topics, callback=refuse_dashes
)
