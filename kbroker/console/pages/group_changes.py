"""Resetting a group's offsets after a preview, and deleting a group. `running_resets` resets a group with members."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Annotated

import msgspec
from starlette.responses import Response

from kbroker.client.admin import groups
from kbroker.client.admin.position_text import text_of
from kbroker.client.admin.positions import BEGINNING, END
from kbroker.client.errors import ClientError
from kbroker.client.preview.deletions import plan_group_deletion
from kbroker.client.progress.resets import (
    NothingCommitted,
    Reset,
    check_topics,
    obstacle_of_members,
    obstacle_to_reset,
    plan_reset,
)
from kbroker.client.progress.running_resets import OutdatedPreview, plan_running_reset
from kbroker.client.trash.undo import Forecast, forecast_group, undo_group
from kbroker.console import effects
from kbroker.console.display import address
from kbroker.console.page import Page
from kbroker.console.page_request import INT32_MAX, INT64_MAX
from kbroker.console.pages import running_resets
from kbroker.console.pages.groups import group_of
from kbroker.console.pages.selection import position_of
from kbroker.console.submissions import CONTENT, Check
from kbroker.model import PartitionKey
from kbroker.text.sizes import counted

_FIELDS = ("to", "by", "topic", "partition", "uncommitted")
# The positions that the user can choose for a running group's other partitions that have no committed offset.
_UNCOMMITTED = {"beginning": BEGINNING, "end": END}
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
    group = await group_of(page)  # check that the group exists, since a commit would create a mistyped group
    plan, outdated = None, None
    with page.attempt():
        try:
            if page.is_post and "confirmed" in page.fields and (done := await _execute(page)):
                return done
        except OutdatedPreview as error:
            outdated = str(error)
        if (page.text("to") or page.text("by")) and not page.text("edit"):
            planned = await _plan(page)
            await _declare(page, planned.old, planned.new, is_running=planned.has_members)
            plan = planned
    if plan is None:
        topics = sorted({topic for topic, _ in await groups.committed(page.cluster, page.name)})
        can_shift = bool(topics) and obstacle_of_members(group) is None
        return page.render("reset.html", plan=None, topics=topics, can_shift=can_shift)
    asked = {name: page.text(name) for name in _FIELDS}
    hidden = asked | {"previewed": _encoded(plan.new)}
    if not asked["by"]:  # after Back, the same shift leads to other offsets
        hidden[CONTENT] = effects.offsets_digest(plan.new)
    if plan.has_members:
        hidden["previewed_from"] = _encoded({tp: plan.old[tp] for tp in plan.new if tp in plan.old})
    return page.render(
        "reset.html",
        plan=plan,
        skipping=set(filter(plan.skipped, plan.new)),
        outdated=outdated,
        keeps_progress=plan.has_members and _is_to_end(page),
        hidden=hidden,
        command=None if plan.has_members else _command(page),
        edit=address("groups", page.name, "reset", **asked, edit=1),
        choices={
            name: address("groups", page.name, "reset", **asked | {"uncommitted": name})
            for name in _UNCOMMITTED
        },
    )


def _encoded(offsets: Mapping[PartitionKey, int]) -> str:
    return msgspec.json.encode([(*tp, at) for tp, at in offsets.items()]).decode()


def _decoded(page: Page, field: str) -> dict[PartitionKey, int]:
    try:
        offsets = msgspec.json.decode(page.fields.get(field, ""), type=_Previewed)
    except msgspec.DecodeError:
        raise ClientError("the form has not been previewed. Press Preview first") from None
    return {(topic, index): at for topic, index, at in offsets}


async def _declare(
    page: Page, old: Mapping[PartitionKey, int], new: Mapping[PartitionKey, int], *, is_running: bool
) -> None:
    """Tie the confirmation to the reset's topics, and to the offsets from which it moves a stopped group.

    A running group keeps committing, so its confirmation is tied only to the fact that it runs.
    """
    topic_ids = await check_topics(page.cluster, page.name, new)
    page.question.forget()
    page.question.concerns(topic_ids)
    page.question.shows("running" if is_running else [(tp, old.get(tp)) for tp in sorted(new)])


async def _plan(page: Page) -> Reset:
    where, shift = position_of(page, "to"), page.integer("by", -INT64_MAX, INT64_MAX)
    if where is not None and shift is not None:
        raise ClientError("fill in either a position or a number of offsets to shift by, not both")
    try:
        plan = await plan_reset(page.cluster, page.name, await _chosen(page), where or shift or 0)
    except NothingCommitted as error:
        raise ClientError(f"{error}. Specify a topic and a position") from None
    if not plan.has_members:
        return plan
    uncommitted = _UNCOMMITTED.get(page.text("uncommitted"))
    return await plan_running_reset(
        page.cluster, page.name, plan, is_shift=where is None, uncommitted=uncommitted
    )


async def _chosen(page: Page) -> list[PartitionKey] | None:
    topic = page.text("topic")
    if not topic:
        if page.text("partition"):
            raise ClientError("a partition requires a topic. Specify the topic too")
        return None
    count = len((await page.cluster.topic(topic)).partitions)
    one = page.integer("partition", 0, count - 1)
    return [(topic, each) for each in (range(count) if one is None else [one])]


async def _execute(page: Page) -> Response | None:
    """Apply the previewed offsets. Return None or raise OutdatedPreview, without a change, if the preview is outdated."""
    new, is_running = (
        _decoded(page, "previewed"),
        await obstacle_to_reset(page.cluster, page.name) is not None,
    )
    old = {tp: each.offset for tp, each in (await groups.committed(page.cluster, page.name)).items()}
    await _declare(page, old, new, is_running=is_running)
    if is_running != ("previewed_from" in page.fields):
        raise OutdatedPreview(
            f"the group's consumers have {'started' if is_running else 'stopped'} since the preview"
        )
    if not page.is_confirmed:
        return None
    if is_running:
        return await _start(page, old, new)
    command = _command(page)
    await groups.commit(page.cluster, page.name, new)
    sentence = f"Reset {page.name} in {counted(len(new), 'partition')}."
    return page.done(address("groups", page.name), sentence, command, _has_not_moved(page, old | new))


async def _start(page: Page, old: dict[PartitionKey, int], new: dict[PartitionKey, int]) -> Response:
    """Start the confirmed reset of a running group, whose committed offsets are now `old`."""
    previewed, is_to_end = _decoded(page, "previewed_from"), _is_to_end(page)
    # A page can stay open while someone else rewinds the group. The coordinator checks only for forward progress.
    if any(old.get(tp, -1) < min(at, new.get(tp, -1)) for tp, at in previewed.items()):
        raise OutdatedPreview(
            "the group has moved back since the preview, so the reset would skip more records"
        )
    # The reset need not take these partitions from their consumers. The coordinator handles those that are passed later.
    passed = {tp for tp, at in new.items() if is_to_end and previewed.get(tp, -1) <= at < old.get(tp, -1)}
    moves = {tp: at for tp, at in new.items() if tp not in passed}
    if not moves:
        sentence = (
            f"Nothing was changed, because {page.name} has already passed all of the previewed offsets."
        )
        return page.done(address("groups", page.name), sentence, "", effects.never)
    target = await running_resets.start(page, previewed, moves, keeps_progress=is_to_end)
    sentence = f"Started the reset of {page.name}."
    if passed:
        sentence += f" The reset omits {counted(len(passed), 'partition')} whose previewed offset the group has passed."
    return page.done(target, sentence, "", _has_not_moved(page, old | moves))


def _is_to_end(page: Page) -> bool:
    return position_of(page, "to") == END


def _has_not_moved(page: Page, offsets: Mapping[PartitionKey, int]) -> Check:
    return partial(effects.has_offsets, page.name, effects.offsets_digest(offsets))


def _command(page: Page) -> str:
    topic = ":".join(filter(None, (page.text("topic"), page.text("partition"))))
    options = ["--topic", topic] if topic else []
    where = position_of(page, "to")
    options += ["--to", text_of(where)] if where is not None else ["--by", page.text("by")]
    return page.commands.of("group reset-offsets", page.name, *options, "--execute")


async def delete(page: Page) -> Response:
    """Ask for confirmation, and then delete a group."""
    await group_of(page)
    plan, command = (
        await plan_group_deletion(page.cluster, page.name),
        page.commands.of("group delete", page.name),
    )
    forecast = await forecast_group(page.cluster, page.name) if plan.offsets else Forecast({}, [])
    page.question.shows(sorted(plan.offsets.items()), forecast.is_final)
    if page.is_confirmed:
        await groups.delete_group(page.cluster, page.name)
        undo = await undo_group(page.cluster, forecast, page.name, page.commands.for_messages)
        return page.done(address("groups"), f"Deleted {page.name}.", command, effects.never, undo=undo)
    return page.confirm(
        question=f"Delete the group {page.name}?",
        consequence="The group and its offsets will be deleted.",
        warnings=plan.warnings,
        forecast=forecast,
        button="Delete the group",
        command=command,
        back=address("groups", page.name),
    )
