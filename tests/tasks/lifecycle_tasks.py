"""Tasks that use their client, their log, a deferral and a reaction, in any kind of worker."""

from pathlib import Path

from paxos.tasks import TaskDeferred, current_task, task


@task
def square(number: int) -> int:
    return number * number


@task
def blocking_parent(number: int) -> int:
    current_task().log("one\ntwo")
    result: int = current_task().client.tasks.submit(square, number).result()
    return result


@task
async def async_parent(number: int) -> int:
    current_task().log("one\ntwo")
    result: int = await (await current_task().client.tasks.submit(square, number)).result()
    return result


@task(attempts=1)
def polite(marker: str) -> int:
    if not Path(marker).exists():
        Path(marker).touch()
        raise TaskDeferred(0.01)
    return current_task().attempt


@task
def apologize(name: str) -> str:
    return f"sorry, {name}"


@task(on_failure=apologize, attempts=2, backoff=0)
def deploy(name: str) -> None:
    current_task().log(f"\x1b[2Jdeploying {name}")
    raise OSError("no registry")
