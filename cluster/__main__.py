"""The command line of the local test cluster: `python -m cluster`.

Exit codes: 0 done, 1 failed, 2 invalid request, 3 deploy held by its gate.
"""

import asyncio
import atexit
import gc
import json
import os
import re
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn

import click

# Before the imports, which fail on Windows. The cluster needs prctl, /proc and many loopback addresses.
if __name__ == "__main__" and sys.platform != "linux":
    click.echo("the test cluster needs Linux; run it in a Linux container or virtual machine", err=True)
    sys.exit(2)

from cluster import catalogue, control
from cluster.addresses import Layout, LayoutError
from cluster.balancer import POLICIES
from cluster.commands import RequestHandler
from cluster.faults import FAULTS, Fault
from cluster.stack import Stack, StackError, StackSettings
from cluster.state import StateDirectory, StateError, clean_up, is_live

EXIT_FAILED = 1
EXIT_MISTAKE = 2
EXIT_HELD = 3
# A drain takes up to eight seconds if no client reads.
DOWN_TIMEOUT_S = 20.0

Event = dict[str, Any]


class Duration(click.ParamType[float]):
    """A duration on the command line: 5s, 500ms, 2m, or a bare number of seconds. Its value is in seconds."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, float):
            return value
        match = re.fullmatch(r"(\d+(?:\.\d+)?)(ms|s|m)?", value)
        if match is None:
            self.fail(f"{value!r} is not a duration such as 5s, 500ms or 2m", param, ctx)
        return float(match[1]) * {"ms": 0.001, "s": 1.0, "m": 60.0}[match[2] or "s"]


state_option = click.option(
    "--state",
    type=click.Path(path_type=Path),
    default=Path(".cluster"),
    show_default=True,
    help="State directory of the cluster.",
)
json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON lines instead of text.")
region_option = click.option(
    "--region", "regions", multiple=True, help="Only in this region; may be repeated."
)


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """Run a real chat cluster on this machine, as a proving ground for canaries.

    \b
      python -m cluster up                                    start two regions of three nodes, until Ctrl-C
      python -m cluster status                                show each node's address, build and state
      python -m cluster deploy --build local-fanout           deploy the build of 9 December 2020
      python -m cluster rollback                              return to the build before it
      python -m cluster builds                                list all builds
      python -m cluster fault pause us-east-2 --for 10s       pause a node for ten seconds
      python -m cluster fault heal                            end all faults
      python -m cluster down                                  stop the cluster
    """


@main.command()
@click.option(
    "--regions",
    default="us-east,singapore",
    show_default=True,
    help="Names of the regions, separated by commas.",
)
@click.option(
    "--nodes",
    default=3,
    show_default=True,
    help="Nodes per region. With three or more, each event is stored on three.",
)
@click.option(
    "--build", default="good-1", show_default=True, help="Build of the nodes; `builds` lists them all."
)
@state_option
@click.option(
    "--log",
    type=click.Path(path_type=Path),
    help="Write the delivery log to this directory and keep it. Default: deleted with the state directory.",
)
@click.option("--net", default=0, show_default=True, help="Use addresses from 127.(N+1).0.0 upwards.")
@click.option("--wan-delay-ms", default=90.0, show_default=True, help="One-way delay between regions.")
@click.option("--wan-jitter-ms", default=5.0, show_default=True, help="Variation of that delay, up and down.")
@click.option("--otlp", help="Export the nodes' spans to this OTLP collector, such as http://127.0.0.1:4318.")
@click.option(
    "--webhook", metavar="URL", help="Post the events of all channels to this URL, signed with the secret."
)
@click.option(
    "--balancer",
    type=click.Choice(list(POLICIES)),
    help="Also give region i a load balancer at 127.i.0.100:8800, which chooses nodes in this way.",
)
@click.option(
    "--until-eof",
    is_flag=True,
    help="Also stop when standard input ends, which happens when the program that started this exits.",
)
@json_option
def up(
    regions: str,
    nodes: int,
    build: str,
    state: Path,
    log: Path | None,
    net: int,
    wan_delay_ms: float,
    wan_jitter_ms: float,
    otlp: str | None,
    until_eof: bool,
    as_json: bool,
    webhook: str | None = None,
    balancer: str | None = None,
) -> None:
    """Run a cluster until Ctrl-C, SIGTERM or `down`.

    Node j of region i listens on 127.i.0.j:8800. Clients in another region k connect to 127.i.k.j:8800, which
    adds the delay between regions.

    \b
      python -m cluster up --regions us-east --nodes 1
      python -m cluster up --net 40 --state /tmp/second --json
    """
    if not 0 <= wan_jitter_ms <= wan_delay_ms:
        fail(EXIT_MISTAKE, f"--wan-jitter-ms must be between 0 and the delay of {wan_delay_ms:g} ms")
    if webhook is not None and not re.fullmatch(r"https?://[^\s/]+\S*", webhook):
        fail(EXIT_MISTAKE, f"--webhook: {webhook!r} is not a URL; write it as http://127.0.0.1:9000/hooks")
    try:
        layout = Layout(tuple(regions.split(",")), nodes, net)
    except LayoutError as error:
        fail(EXIT_MISTAKE, str(error))
    settings = StackSettings(
        layout, build, state, log, wan_delay_ms / 1000, wan_jitter_ms / 1000, otlp, webhook, balancer
    )
    try:
        asyncio.run(run_stack(Stack(settings), print_json if as_json else print_event, until_eof))
    except (StackError, StateError) as error:
        fail(EXIT_MISTAKE, str(error))


async def run_stack(stack: Stack, report: Callable[[Event], None], until_eof: bool) -> None:
    """Run a cluster from start to stop. Raises StackError or StateError if it cannot be started."""
    stop_requested = asyncio.Event()
    loop = asyncio.get_running_loop()
    for signum in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        loop.add_signal_handler(signum, stop_requested.set)
    if until_eof:
        _stop_at_eof(loop, stop_requested)
    commands = RequestHandler(stack, stop_requested)
    started = time.monotonic()
    owned = StateDirectory.claim(stack.settings.state)
    try:
        binary = stack.check()
        door = await control.serve(owned.path, commands.handle)
        starting = asyncio.create_task(stack.start(owned, binary))
        stopping = asyncio.create_task(stop_requested.wait())
        await asyncio.wait({starting, stopping}, return_when=asyncio.FIRST_COMPLETED)
        if starting.done():
            starting.result()
            took_s = round(time.monotonic() - started, 2)
            report({"event": "ready", "took_s": took_s, **await stack.describe()})
        reporting = asyncio.create_task(report_exits(stack, report))
        await stopping
        for task in (starting, reporting):
            task.cancel()
        await asyncio.gather(starting, reporting, return_exceptions=True)
        door.close()
    finally:
        await commands.faults.close()
        await stack.stop()
        owned.remove()
    report({"event": "stopped"})


def _stop_at_eof(loop: asyncio.AbstractEventLoop, stop_requested: asyncio.Event) -> None:
    """Stop the cluster when standard input ends. The input itself is ignored."""

    def read() -> None:
        if not os.read(sys.stdin.fileno(), 4096):
            loop.remove_reader(sys.stdin.fileno())
            stop_requested.set()

    loop.add_reader(sys.stdin.fileno(), read)


async def report_exits(stack: Stack, report: Callable[[Event], None]) -> None:
    """Report each process that ends unexpectedly."""
    while True:
        report(await stack.unexpected_exits.get())


@main.command()
@state_option
@json_option
def status(state: Path, as_json: bool) -> None:
    """Show the address, build and state of each node."""
    send_request(state, {"do": "status"}, as_json)


@main.command()
@state_option
@json_option
def down(state: Path, as_json: bool) -> None:
    """Stop the running cluster. If it has crashed, remove what it left behind."""
    report = print_json if as_json else print_event
    try:
        if not is_live(state):
            found = "crashed" if state.exists() else "none"
            if found == "crashed":
                clean_up(state)
            report({"event": "stopped", "found": found, "state": str(state)})
            return
        for _ in control.send_request(state, {"do": "down"}):
            pass
    except (StateError, control.Unreachable) as error:
        fail(EXIT_MISTAKE, str(error))
    deadline = time.monotonic() + DOWN_TIMEOUT_S
    while is_live(state):
        if time.monotonic() > deadline:
            fail(EXIT_FAILED, f"the cluster in {state} did not stop within {DOWN_TIMEOUT_S:.0f} s")
        time.sleep(0.05)
    report({"event": "stopped"})


@main.command()
@click.option("--build", required=True, help="Build to deploy; `builds` lists them all.")
@region_option
@click.option("--node", "nodes", multiple=True, help="Only on this node; may be repeated.")
@click.option("--pause", type=Duration(), default="5s", show_default=True, help="Pause between two nodes.")
@click.option(
    "--gate",
    help="Shell command to run after each node. Exit code 0 continues, 1 rolls back, any other holds.",
)
@state_option
@json_option
def deploy(
    build: str,
    regions: tuple[str, ...],
    nodes: tuple[str, ...],
    pause: float,
    gate: str | None,
    state: Path,
    as_json: bool,
) -> None:
    """Roll out a build, one node after the other.

    Each node is drained, restarted and checked. All regions are deployed at the same time. The deploy stops
    at the first node that does not become healthy. It continues if this command is interrupted; `rollback`
    stops it and restores the previous build.

    With --gate, the regions are deployed one after the other, so that at most one node runs a build that the
    gate has not approved there. The gate command finds the node, the new build and the previous build in the
    environment variables CLUSTER_NODE, CLUSTER_BUILD and CLUSTER_BEFORE. When it holds a deploy, the nodes
    keep the builds they have.

    Exit codes: 0 deployed; 1 failed, or refused by the gate and rolled back; 2 invalid request; 3 held by the
    gate.

    \b
      python -m cluster deploy --build local-fanout --region us-east --pause 2s
      python -m cluster deploy --build drop-5 --node us-east-2
      python -m cluster deploy --build good-2 --gate 'canary gate --candidate $CLUSTER_BUILD'
    """
    request = {
        "do": "deploy",
        "build": build,
        "regions": list(regions),
        "nodes": list(nodes),
        "pause_s": pause,
    }
    if gate is not None:
        request |= {"gate": gate, "cwd": os.getcwd(), "path": os.environ.get("PATH", os.defpath)}
    send_request(state, request, as_json)


@main.command()
@region_option
@click.option("--pause", type=Duration(), default="1s", show_default=True, help="Pause between two nodes.")
@state_option
@json_option
def rollback(regions: tuple[str, ...], pause: float, state: Path, as_json: bool) -> None:
    """Return to the build before the last deploy. A deploy in progress is stopped first."""
    send_request(state, {"do": "rollback", "regions": list(regions), "pause_s": pause}, as_json)


@main.command()
@click.option(
    "--markdown",
    is_flag=True,
    help="Print Markdown, which also lists the broken functions and the faults of `fault`.",
)
def builds(markdown: bool) -> None:
    """List all builds: good ones, and builds with one fault each."""
    print(catalogue.page() if markdown else catalogue.table(), end="")


@main.group()
def fault() -> None:
    """Cause a fault in the running cluster, or end it.

    A fault breaks a node, the store of a region or a link between regions. It lasts until its time limit
    (--for) or until it is healed. Each target can have one fault at a time.

    \b
      python -m cluster fault kill us-east-2
      python -m cluster fault pause us-east-2 --for 10s
      python -m cluster fault leader us-east
      python -m cluster fault wan --from us-east --to singapore --cut --both-ways
      python -m cluster fault heal us-east-2
      python -m cluster fault heal                            heal all faults
    """


for_option = click.option("--for", "for_s", type=Duration(), help="Heal the fault after this time.")


def fault_command(kind: type[Fault]) -> None:
    """Add a subcommand for a kind of fault that needs only a target."""

    @fault.command(kind.kind, help=kind.__doc__)
    @click.argument("target", metavar=kind.targets)
    @for_option
    @state_option
    @json_option
    def command(target: str, for_s: float | None, state: Path, as_json: bool) -> None:
        send_request(state, {"do": "fault", "kind": kind.kind, "targets": [target], "for_s": for_s}, as_json)


for kind in FAULTS.values():
    if kind.targets != "LINK":
        fault_command(kind)


@fault.command()
@click.option("--from", "client_region", required=True, help="Region of the clients.")
@click.option("--to", "node_region", required=True, help="Region of the nodes.")
@click.option("--stall", "what", flag_value="stall", help="Hold back every byte.")
@click.option("--cut", "what", flag_value="cut", help="Reset connections and refuse new ones.")
@click.option("--heal", "what", flag_value="heal", help="End a stall or a cut.")
@click.option("--both-ways", is_flag=True, help="Do the same to the link in the opposite direction.")
@for_option
@state_option
@json_option
def wan(
    client_region: str,
    node_region: str,
    what: str | None,
    both_ways: bool,
    for_s: float | None,
    state: Path,
    as_json: bool,
) -> None:
    """Stall, cut or heal a link between regions.

    A link leads from the clients of one region to the nodes of another.
    """
    if what is None:
        fail(EXIT_MISTAKE, "choose one of --stall, --cut or --heal")
    links = [f"{client_region}->{node_region}", *([f"{node_region}->{client_region}"] if both_ways else [])]
    if what == "heal":
        send_request(state, {"do": "heal", "targets": links}, as_json)
    else:
        send_request(state, {"do": "fault", "kind": what, "targets": links, "for_s": for_s}, as_json)


@fault.command()
@click.argument("targets", nargs=-1, metavar="[TARGET]...")
@state_option
@json_option
def heal(targets: tuple[str, ...], state: Path, as_json: bool) -> None:
    """Heal the faults on these targets, or all.

    A target is a node, a region or a link such as `us-east->singapore`.
    """
    send_request(state, {"do": "heal", "targets": list(targets)}, as_json)


# Output -----------------------------------------------------------------------------------------------------


def send_request(state: Path, request: Event, as_json: bool) -> None:
    """Send a request to the running cluster, print the events of its answer, and exit if it failed."""
    report = print_json if as_json else print_event
    last: Event = {}
    try:
        for last in control.send_request(state, request):
            if not last.get("mistake"):
                report(last)
    except control.Unreachable as error:
        fail(EXIT_MISTAKE, f"{error}; start one with `python -m cluster up`")
    if last.get("mistake"):
        fail(EXIT_MISTAKE, last["reason"])
    if not last.get("ok"):
        code = EXIT_HELD if last.get("held") else EXIT_FAILED
        fail(code, last.get("reason", "the cluster stopped before the request was finished"))


def print_json(event: Event) -> None:
    """Print an event as a line of JSON."""
    print(json.dumps(event), flush=True)


def print_event(event: Event) -> None:
    """Print an event as text for people."""
    match event["event"]:
        case "ready" | "status":
            lines = describe(event)
        case "done":
            lines = []
        case "fault":
            lines = [f"{target_text(event['target'])}: {event['state']}"] if event["ok"] else []
        case "stopped" if event.get("found") == "none":
            lines = [f"there is no cluster in {event['state']}; name its directory with --state"]
        case "stopped" if event.get("found") == "crashed":
            lines = [f"the cluster in {event['state']} had crashed; its files are removed"]
        case "died":
            lines = [f"{event['process']} died (code {event['code']})"]
        case "drain" | "restart" | "healthy" | "failed":
            took = f" after {event['took_s']:.2f} s" if "took_s" in event else ""
            reason = f": {event['reason']}" if "reason" in event else ""
            lines = [f"{event['node']:<16} {event['event']:<8} {event['build']}{took}{reason}"]
        case "gated":
            lines = [f"{event['node']:<16} gate {event['code']}   {event['said']} ({event['took_s']:.1f} s)"]
        case "refused" | "held":
            does = "rolling back" if event["event"] == "refused" else "the nodes keep their builds"
            lines = [f"{event['region']:<16} {event['event']:<8} {event['build']}: {does}"]
        case "deployed" | "interrupted":
            lines = [f"{event['region']:<16} {event['event']:<8} {event['build']}"]
        case other:
            lines = [other]
    for line in lines:
        print(line, flush=True)


def describe(event: Event) -> list[str]:
    """Return the state of the cluster as lines of text.

    There is one per node, and one per region that has another address for it.
    """
    lines = [f"{'node':<16} {'state':<9} {'build':<14} address"]
    for region in event["regions"].values():
        for name, node in region["nodes"].items():
            lines.append(f"{name:<16} {node['state']:<9} {node['build']:<14} {node['url']}")
            lines += [f"{f'  from {origin}':<41} {url}" for origin, url in node["from"].items()]
    lines += [f"{target_text(target)}: {state}" for target, state in event.get("faults", {}).items()]
    lines += [
        f"API key {event['api_key']}, secret in {event['secret_file']}",
        f"delivery log in {event['log']}",
    ]
    if "took_s" in event:
        lines.append(f"ready after {event['took_s']:.1f} s; Ctrl-C or `python -m cluster down` stops it")
    return lines


def target_text(target: str) -> str:
    """Return the name of a fault's target for people."""
    return f"link {target}" if "->" in target else target


def fail(code: int, reason: str) -> NoReturn:
    """Print the reason to standard error, and exit with `code`."""
    print(f"cluster: {reason}", file=sys.stderr)
    sys.exit(code)


if __name__ == "__main__":
    atexit.register(gc.freeze)  # the last garbage collection would take a tenth of a second
    main(prog_name="python -m cluster")
