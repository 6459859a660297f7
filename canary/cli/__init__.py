"""The command line: every command, and the exit codes that they share.

0  healthy, or the result is as expected          2  usage or configuration error
1  failing, or the result is not as expected      3  inconclusive: too little could be measured
70 a bug in canary                                4  slower than a limit that an option sets
"""

import io
import os
import sys

import click

import canary
from canary.cli.environment import import_readers
from canary.cli.group import LazyGroup, exit_if_output_is_lost
from canary.memory import tune_for_command

COMMANDS = {
    "ack": ("canary.cli.ack:ack", "Stop the updates and reminders of an incident."),
    "alerts": ("canary.cli.alerts:alerts", "List the alert destinations, or send each a test alert."),
    "check": ("canary.cli.check:check", "Check delivery now with a few test messages."),
    "completion": ("canary.cli.completion:completion", "Print the completion script for a shell."),
    "config": ("canary.cli.config:config", "Check the configuration and show what canary would do."),
    "demo": ("canary.cli.demo:demo", "Watch a simulated chat fail and recover."),
    "driver-check": ("canary.cli.driver_check:driver_check", "Test a chat driver against a real server."),
    "gate": ("canary.cli.gate:gate", "Decide whether a new build delivers as well as the old one."),
    "incidents": ("canary.cli.incidents:incidents", "List the recorded incidents, or show one."),
    "init": ("canary.cli.init:init", "Write a configuration for your own chat service."),
    "maintenance": ("canary.cli.maintenance:maintenance", "Hold alerts back during planned work."),
    "rehearse": (
        "canary.cli.rehearse:rehearse_command",
        "Replay an incident on a local cluster and score the monitor.",
    ),
    "report": ("canary.cli.report:report", "Write an incident or a month as one HTML page."),
    "run": ("canary.cli.run:run", "Monitor continuously, or for a limited time."),
    "status": ("canary.cli.status:status", "Show what `canary run` measures right now."),
    "trace": ("canary.cli.trace:trace", "Show the path of one test message."),
}

TASKS = {
    "Get started": ("demo", "init", "check", "run"),
    "Handle an incident": ("status", "incidents", "trace", "ack", "report"),
    "Deploy your chat": ("gate", "maintenance"),
    "Check your setup": ("config", "alerts"),
}


@click.group(
    cls=LazyGroup,
    places=COMMANDS,
    tasks=TASKS,
    epilog="`canary COMMAND --help` shows the options of a command, with examples.",
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(canary.__version__)
def cli() -> None:
    """Monitor a chat with test clients.

    The test clients detect within seconds that messages are missing or slow, and report what fails and where.
    """


def _open_closed_streams() -> None:
    """Connect standard input, output and error to /dev/null if the parent process has closed them.

    Python sets a closed stream to None. The next file that is opened, such as the journal, would get its
    number, and then also all that a library or a child process prints.
    """
    for descriptor, name in enumerate(("stdin", "stdout", "stderr")):
        if getattr(sys, name) is None:
            os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
            setattr(
                sys, name, os.fdopen(descriptor, "w" if descriptor else "r", encoding="utf-8", closefd=False)
            )


def main() -> None:
    """Run the `canary` command with the arguments of this process, then exit."""
    if sys.platform == "win32":
        click.echo("canary: Windows is not supported; run canary in WSL or in a Linux container", err=True)
        sys.exit(2)
    if sys.argv[1:2] == ["run"]:
        from canary.cli.held_signals import hold_signals  # here because Windows lacks these signals

        hold_signals()
    tune_for_command()
    _open_closed_streams()
    for stream in (sys.stdout, sys.stderr):
        # With LANG=C a node's name may have letters that cannot be encoded.
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")
    # Browsers accept longer headers in a handshake, and more of them, than websockets does by default.
    os.environ.setdefault("WEBSOCKETS_MAX_LINE_LENGTH", "102400")
    os.environ.setdefault("WEBSOCKETS_MAX_NUM_HEADERS", "1024")
    try:
        import_readers()
        with exit_if_output_is_lost():  # of --help
            cli()
    except (Exception, BaseExceptionGroup) as error:  # noqa: BLE001 - any error that gets here is a bug
        from canary.cli.bug_report import BUG_EXIT_CODE, print_bug_report  # here because it loads trio

        print_bug_report(error)
        sys.exit(BUG_EXIT_CODE)
