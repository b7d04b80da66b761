"""The replicated state of an inference platform, and the tasks that its commands start."""

import asyncio
from dataclasses import dataclass, field

import paxos
from paxos import typed
from paxos.tasks import TaskFailed, current_task, task


@dataclass
class Platform(typed.State):
    credit: dict[str, int] = field(default_factory=dict)  # tenant -> requests left
    blocked: dict[str, str] = field(default_factory=dict)  # tenant -> reason
    usage: dict[tuple[str, str], int] = field(default_factory=dict)  # (tenant, site) -> requests
    models: dict[tuple[str, str], str] = field(default_factory=dict)  # (tenant, model) -> status


@dataclass(frozen=True)
class AddTenant(typed.Command[Platform, None]):
    tenant: str
    credit: int

    def apply(self, state: Platform, at: paxos.Stamp) -> None:
        state.credit.setdefault(self.tenant, self.credit)


@dataclass(frozen=True)
class RecordUsage(typed.Command[Platform, None]):
    tenant: str
    site: str

    def needs(self, state: Platform) -> list[paxos.RequiredPermission]:
        return [paxos.RequiredPermission("write", f"usage/{self.site}")]  # only for its own site

    def apply(self, state: Platform, at: paxos.Stamp) -> None:
        if self.tenant not in state.credit:
            raise paxos.CommandFailed(f"there is no tenant {self.tenant}")
        state.usage[self.tenant, self.site] = state.usage.get((self.tenant, self.site), 0) + 1
        state.credit[self.tenant] -= 1
        if state.credit[self.tenant] <= 0:
            state.blocked[self.tenant] = "out of credit"


@dataclass(frozen=True)
class AddModel(typed.Command[Platform, str | None]):
    tenant: str
    model: str

    def apply(self, state: Platform, at: paxos.Stamp) -> str | None:
        state.models[self.tenant, self.model] = "building"
        # A group runs one task at a time, so one tenant cannot fill the workers.
        return build.options(group=self.tenant).enqueue(self.tenant, self.model)


@dataclass(frozen=True)
class FinishBuild(typed.Command[Platform, None]):
    tenant: str
    model: str
    status: str

    def apply(self, state: Platform, at: paxos.Stamp) -> None:
        state.models[self.tenant, self.model] = self.status  # safe to repeat, as a task must be


@dataclass(frozen=True)
class BuildsFinished(typed.Watch[Platform, dict[tuple[str, str], str]]):
    def answer(self, state: Platform) -> dict[tuple[str, str], str] | None:
        return None if "building" in state.models.values() else dict(state.models)


def machine() -> typed.Machine[Platform]:
    requests = AddTenant, RecordUsage, AddModel, FinishBuild, BuildsFinished
    return typed.Machine(Platform, *requests, feed=["usage", "blocked"])


@task
async def build_failed(tenant: str, model: str) -> None:
    platform = typed.Client(current_task().client, "platform")
    await platform.submit(FinishBuild(tenant, model, "failed"))


@task(timeout=60, on_failure=build_failed)
async def build(tenant: str, model: str) -> None:
    current_task().log(f"compiling {model}")
    await asyncio.sleep(0.5)  # stands in for a compiler
    if not model.endswith(".onnx"):
        raise TaskFailed("not an ONNX file", retry=False)
    platform = typed.Client(current_task().client, "platform")
    await platform.submit(FinishBuild(tenant, model, "ready"))
