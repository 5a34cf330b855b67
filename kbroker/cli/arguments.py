"""Arguments that name topics, groups, subjects and configs, with completion. Only completing imports the client."""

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


def complete_topic_configs(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    """Names of a topic's configs that begin so."""
    from kbroker.cli.completion import configs_of

    return configs_of("topic", incomplete)


def complete_topic_settings(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    """The beginnings of NAME=VALUE for a topic's configs."""
    return [f"{name}=" for name in complete_topic_configs(ctx, param, incomplete)]


group_argument = click.argument("group", shell_complete=complete_groups, callback=refuse_dashes)
topic_argument = click.argument("topic", shell_complete=complete_topics, callback=refuse_dashes)
topics_argument = click.argument(
    "topics", nargs=-1, metavar="[TOPIC]...", shell_complete=complete_topics, callback=refuse_dashes
)
