"""The permissions of the scheduler. Resources are the names of schedules, which are GROUP/NAME in a schedule group."""

from cluster.pipeline.permissions import READ, WRITE, Permission

PERMISSIONS: dict[str, Permission] = {
    **{f"Scheduler/{method}": WRITE.on_regional("name") for method in ("Put", "Delete", "Pause", "Resume", "RunNow")},
    "Scheduler/Get": READ.on_regional("name"),
    "Scheduler/ListRuns": READ.on_regional("name"),
    "Scheduler/List": READ,
}
