"""The section `schemas` in a schema registry: reads the subjects, validates new versions, and makes the changes."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from typing import TypeVar

from kbroker.client.errors import RegistryRefusal
from kbroker.client.schemas.registry import NO_SUBJECT, NO_VERSION, Compatibility, NewSchema, Registry
from kbroker.provisioning.changes import Change, Plan, Step
from kbroker.provisioning.definitions import Definitions, Import, Subject, WrongDefinition
from kbroker.provisioning.state import Registered, State
from kbroker.schemas import MissingLibrary, Reference, SchemaError, parse

T = TypeVar("T")

_REFERENCED = 42206  # the error for a deletion of what another schema refers to
_TO_ITSELF = 'a schema names its own types without a reference, and JSON Schema names itself as "#"'


class Subjects:
    """The subjects of one file in one registry."""

    def __init__(self, registry: Registry, wanted: Definitions) -> None:
        self._registry, self._wanted = registry, wanted
        self._by_name = {subject.name: subject for subject in wanted.schemas}
        self._versions: dict[str, int | None] = {}  # that have the file's schemas

    async def read(self, state: State) -> None:
        """Add the file's subjects to a state, and the others that it claims."""
        for subject in self._wanted.schemas:
            if any(each.subject == subject.name and each.version is None for each in subject.references):
                raise WrongDefinition(
                    f"{subject} has its own subject among its references: remove that one; {_TO_ITSELF}",
                    str(subject),
                )
            state.registered[subject.name] = await _about(subject, self._registered(subject))
        if self._wanted.prunes("schemas"):
            names = filter(self._wanted.claims, await self._registry.subjects())
            state.definitions.schemas.extend(map(Subject, names))

    async def validate(self, plan: Plan) -> None:
        """Raise WrongDefinition for a new version that is invalid or incompatible. Warn where that cannot be told yet."""
        new_levels = {change.name for change in plan.changes if change.step is Step.SET_COMPATIBILITY}
        for change in plan.changes:
            if change.step is Step.REGISTER:
                subject = self._by_name[change.name]
                schema = await _about(subject, self._schema_of(subject))
                if schema is not None and change.before and subject.name not in new_levels:
                    await self._check_compatibility(subject, schema)
                    continue
                await _about(subject, self._check_text(subject))
                if change.before:
                    plan.warnings.append(
                        f"the compatibility of {subject} is checked only after its level or its references have changed"
                    )

    async def apply(self, step: Step, changes: Sequence[Change]) -> None:
        """Make changes of one kind."""
        if step is Step.DELETE_SUBJECT:
            await self._delete([change.name for change in changes])
            return
        for subject in (self._by_name[change.name] for change in changes):
            try:
                if step is Step.SET_COMPATIBILITY:
                    await self._registry.set_compatibility(subject.name, Compatibility(subject.compatibility))
                else:
                    schema = await self._schema_of(subject)
                    assert schema is not None, "referenced subjects come first"
                    _, version = await self._registry.register(subject.name, schema, normalize=False)
                    self._versions[subject.name] = version or await self._latest(subject.name)
            except RegistryRefusal as error:
                raise RegistryRefusal(f"{subject} is refused: {error}", error.status, error.code) from None

    async def _registered(self, subject: Subject) -> Registered:
        schema = await self._schema_of(subject)
        version = None if schema is None else await self._registry.version_with(subject.name, schema)
        self._versions[subject.name] = version
        level = (await self._registry.compatibility(subject.name)).level if subject.compatibility else None
        return Registered(version, await self._latest(subject.name), level)

    async def _latest(self, name: str) -> int | None:
        try:
            return max(await self._registry.versions(name), default=None)
        except RegistryRefusal as error:
            if error.code != NO_SUBJECT:
                raise
            return None

    def _is_of_file(self, reference: Import) -> bool:
        return reference.version is None and reference.subject in self._versions

    async def _schema_of(self, subject: Subject) -> NewSchema | None:
        """Return a subject's schema for a request; None while one that it refers to is not registered."""
        references = []
        for each in subject.references:
            if self._is_of_file(each):
                version = self._versions[each.subject]
            else:
                version = await self._version_of(each)
            if version is None:
                return None
            references.append(Reference(each.name, each.subject, version))
        assert subject.type is not None
        return NewSchema(subject.schema, subject.type, references)

    async def _version_of(self, reference: Import) -> int | None:
        try:
            return (await self._registry.version(reference.subject, reference.version)).version
        except RegistryRefusal as error:
            if error.code in (NO_SUBJECT, NO_VERSION) and reference.subject in self._by_name:
                advice = f"{reference.subject} lacks version {reference.version}: leave out the reference's `version`"
                raise RegistryRefusal(advice, error.status, error.code) from None
            raise

    async def _check_compatibility(self, subject: Subject, schema: NewSchema) -> None:
        verdict = await _about(subject, self._registry.check(subject.name, schema, normalize=False))
        if not verdict.is_compatible:
            raise WrongDefinition(
                f"{subject} is not compatible with its subject ({'; '.join(verdict.messages or ())}): "
                "correct it, or change the entry's `compatibility`",
                str(subject),
            )

    async def _check_text(self, subject: Subject) -> None:
        """Parse a schema here, because a registry has no trial run for a first version."""
        texts: dict[str, str] = {}
        waiting = list(subject.references)
        while waiting:
            if (each := waiting.pop(0)).name in texts:
                continue
            if self._is_of_file(each):
                texts[each.name] = self._by_name[each.subject].schema
                waiting += self._by_name[each.subject].references
            else:
                stored = await self._registry.version(each.subject, each.version)
                texts[each.name] = stored.schema
                waiting += (Import(one.name, one.subject, one.version) for one in stored.references or ())
        assert subject.type is not None
        try:
            with suppress(MissingLibrary):  # the registry has the last word anyway
                await asyncio.to_thread(parse, subject.type, subject.schema, texts)
        except SchemaError as error:
            why, advice, _ = str(error).partition("correct it, or add a reference")
            if not (advice and subject.file and os.path.basename(subject.file) in why):
                raise WrongDefinition(f"{subject} is invalid: {error}", str(subject)) from None
            raise WrongDefinition(f"{subject} is invalid: {why}{_TO_ITSELF}", str(subject)) from None

    async def _delete(self, names: list[str]) -> None:
        """Delete subjects softly, so that records stay readable. One that another refers to goes in a later round."""
        while names:
            refused: dict[str, RegistryRefusal] = {}
            for name in names:
                try:
                    await self._registry.delete(name, None, permanent=False)
                except RegistryRefusal as error:
                    refused[name] = RegistryRefusal(
                        f"schema {name} is not deleted: {error}", error.status, error.code
                    )
                    if error.code != _REFERENCED:
                        raise refused[name] from None
            if len(refused) == len(names):
                raise refused[names[0]]
            names = list(refused)


async def _about(subject: Subject, work: Awaitable[T]) -> T:
    """Turn a registry's refusal into a fault of the subject's entry."""
    try:
        return await work
    except RegistryRefusal as error:
        raise WrongDefinition(f"{subject} is refused: {error}", str(subject)) from None
