"""Lists the builds and faults of the cluster, for the command line.

The descriptions are the first lines of the docstrings in `builds.py` and `faults.py`, and the table in
`defects.py`.
"""

from cluster.builds import BUILDS, Build
from cluster.defects import DEFECTS
from cluster.faults import FAULTS, Fault

PAGE = """\
# Faults of the proving ground

## Builds

`python -m cluster deploy --build NAME` deploys a build to all nodes, with `--region` only to the nodes of one
region, and with `--node` only to one node. `rollback` restores the previous build. Some builds take an
argument after a colon, such as `old-connections:5`. A faulty build cannot change the delivery log, which
records every message that was sent to a client.

| build | behaviour |
|---|---|
{builds}

## Broken functions

Heartbeats do not see these defects: list the function in `functions` of the shard. `broken:edit-search` has
two of them. For the function `connect`, deploy `no-new-sessions`. Webhooks need
`python -m cluster up --webhook URL`. `GET /stored` on a node counts the shard's users, channels, messages and
files.

| build | behaviour |
|---|---|
{defects}

## Faults from outside

`python -m cluster fault KIND TARGET [--for 10s]` applies a fault, and `python -m cluster fault heal [TARGET]`
ends it.

A link leads from the clients of one region to the nodes of another, and its name is `REGION->REGION`. It is
broken with `python -m cluster fault wan --from REGION --to REGION` and `--stall` or `--cut`. `--both-ways`
also breaks the link in the opposite direction.

The file `cluster.jsonl` in the delivery log records the begin and the end of each fault.

| fault | target | effect |
|---|---|---|
{faults}
"""


def table() -> str:
    """Return a plain-text table with one line per build."""
    width = max(len(_label(build)) for build in BUILDS.values())
    return "".join(f"{_label(build):<{width}}  {_summary(build)}\n" for build in BUILDS.values())


def page() -> str:
    """Return the builds, broken functions and faults as Markdown."""
    builds = [f"| `{_label(build)}` | {_summary(build)} |" for build in BUILDS.values()]
    faults = [f"| `{fault.kind}` | {fault.targets} | {_summary(fault)} |" for fault in FAULTS.values()]
    defects = [f"| `broken:{name}` | {defect.effect} |" for name, defect in DEFECTS.items()]
    return PAGE.format(builds="\n".join(builds), defects="\n".join(defects), faults="\n".join(faults))


def _label(build: type[Build]) -> str:
    return f"{build.name}[:{build.argument_name}]" if build.argument_name else build.name


def _summary(described: type[Build] | type[Fault]) -> str:
    """Return the first line of the docstring. Every build and fault has its own."""
    assert described.__doc__ is not None
    return described.__doc__.splitlines()[0]
