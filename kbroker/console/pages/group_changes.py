"""Resetting a group's offsets after a preview, and deleting a group."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Annotated

import msgspec
from starlette.responses import Response

from kbroker.client import groups
from kbroker.client.admin import Place
from kbroker.client.deletions import plan_group_deletion
from kbroker.client.errors import ClientError
from kbroker.client.resets import NothingCommitted, Reset, check_topics, obstacle_to_reset, plan_reset
from kbroker.console import effects
from kbroker.console.display import address
from kbroker.console.page import INT32_MAX, INT64_MAX, Page
from kbroker.console.pages.groups import group_of
from kbroker.console.pages.selection import position_of
from kbroker.sizes import counted

_FIELDS = ("to", "by", "topic", "partition")
# The previewed (topic, partition, offset) list. The form sends it back because a position such as "end" or "15m" could
# resolve to different offsets by the time the user confirms.
_Previewed = list[
    tuple[
        Annotated[str, msgspec.Meta(max_length=249)],
        Annotated[int, msgspec.Meta(ge=0, le=INT32_MAX)],
        Annotated[int, msgspec.Meta(ge=0, le=INT64_MAX)],
    ]
]


async def reset(page: Page) -> Response:
    """Show the offset reset form, or its preview. After confirmation, commit the previewed offsets."""
    await group_of(page)  # check that the group exists, since a commit would create a mistyped group
    plan = None
    with page.attempt():
        if page.is_post and "confirmed" in page.fields and (done := await _execute(page)):
            return done
        if (page.text("to") or page.text("by")) and not page.text("edit"):
            planned = await _plan(page)
            await _declare(page, planned.old, planned.new)
            plan = planned
    if plan is None:
        topics = sorted({topic for topic, _ in await groups.committed(page.cluster, page.name)})
        return page.render("reset.html", plan=None, topics=topics)
    asked = {name: page.text(name) for name in _FIELDS}
    previewed = msgspec.json.encode([(*place, at) for place, at in plan.new.items()]).decode()
    return page.render(
        "reset.html",
        plan=plan,
        hidden=asked | {"previewed": previewed},
        command=_command(page),
        edit=address("groups", page.name, "reset", **asked, edit=1),
    )


async def _declare(page: Page, old: Mapping[Place, int], new: Mapping[Place, int]) -> None:
    """Tie the confirmation to the reset's topics, and to the offsets from which it moves the group."""
    topic_ids = await check_topics(page.cluster, page.name, new)
    page.forget_shown()
    page.concerns(topic_ids)
    page.shows([(place, old.get(place)) for place in sorted(new)])


async def _plan(page: Page) -> Reset:
    where, shift = position_of(page, "to"), page.integer("by", -INT64_MAX, INT64_MAX)
    if where is not None and shift is not None:
        raise ClientError("fill in either a position or a number of offsets to shift by, not both")
    try:
        return await plan_reset(page.cluster, page.name, await _chosen(page), where or shift or 0)
    except NothingCommitted as error:
        raise ClientError(f"{error}. Specify a topic and a position") from None


async def _chosen(page: Page) -> list[Place] | None:
    topic = page.text("topic")
    if not topic:
        if page.text("partition"):
            raise ClientError("a partition requires a topic. Specify the topic too")
        return None
    count = len((await page.cluster.topic(topic)).partitions)
    one = page.integer("partition", 0, count - 1)
    return [(topic, each) for each in (range(count) if one is None else [one])]


async def _execute(page: Page) -> Response | None:
    """Commit the previewed offsets. Return None without a change if the preview is outdated."""
    try:
        previewed = msgspec.json.decode(page.fields.get("previewed", ""), type=_Previewed)
    except msgspec.DecodeError:
        raise ClientError("the form has not been previewed. Press Preview first") from None
    if obstacle := await obstacle_to_reset(page.cluster, page.name):
        raise ClientError(obstacle)
    new = {(topic, index): at for topic, index, at in previewed}
    old = {place: each.offset for place, each in (await groups.committed(page.cluster, page.name)).items()}
    await _declare(page, old, new)
    if not page.is_confirmed:
        return None
    command = _command(page)
    await groups.commit(page.cluster, page.name, new)
    sentence = f"Reset {page.name} in {counted(len(new), 'partition')}."
    in_effect = partial(effects.has_offsets, page.name, effects.offsets_digest(old | new))
    return page.done(address("groups", page.name), sentence, command, in_effect)


def _command(page: Page) -> str:
    topic = ":".join(filter(None, (page.text("topic"), page.text("partition"))))
    options = ["--topic", topic] if topic else []
    options += ["--to", _position_text(page)] if page.text("to") else ["--by", page.text("by")]
    return page.commands.of("group reset-offsets", page.name, *options, "--execute")


def _position_text(page: Page) -> str:
    """Return the value for `--to`.

    A time becomes epoch seconds, so that it means the same wherever and whenever it is run.
    """
    where = position_of(page, "to")
    if where is None or where.time_ms is None or where.time_ms < 0:
        return page.text("to")
    return f"@{where.time_ms // 1000}.{where.time_ms % 1000:03}"


async def delete(page: Page) -> Response:
    """Ask for confirmation, and then delete a group."""
    await group_of(page)
    plan, command = (
        await plan_group_deletion(page.cluster, page.name),
        page.commands.of("group delete", page.name),
    )
    page.shows(sorted(plan.offsets.items()))
    if page.is_confirmed:
        await groups.delete_group(page.cluster, page.name)
        return page.done(address("groups"), f"Deleted {page.name}.", command, effects.never)
    return page.confirm(
        question=f"Delete the group {page.name}?",
        consequence="The group and its offsets will be permanently deleted.",
        warnings=plan.warnings,
        button="Delete the group",
        command=command,
        back=address("groups", page.name),
    )
