"""Loads the HTML templates of reports and of the live page.

Templates escape every text. The functions in TEXT_FUNCTIONS are available in all of them by their names.
"""

from functools import cache

from jinja2 import Environment, PackageLoader, StrictUndefined, Template
from markupsafe import Markup

from canary.config.document import DEFAULT_FLEET, DEFAULT_REGION
from canary.outputs import availability, briefing, text
from canary.outputs.briefing.wordings import latency_text

TEXT_FUNCTIONS = (
    availability.availability_text,
    availability.share_text,
    availability.unwatched_text,
    briefing.briefing,
    briefing.incident_headline,
    latency_text,
    text.clock_text,
    text.duration_text,
    text.latency_error_text,
    text.moment_text,
    text.percent,
    text.rate_text,
    text.time_text,
)


def template(name: str) -> Template:
    """Return an HTML template by its path below `canary/outputs`, such as `report/page.html.jinja`."""
    return _environment().get_template(name)


@cache
def _environment() -> Environment:
    environment = Environment(
        loader=PackageLoader("canary", "outputs"),
        autoescape=True,
        undefined=StrictUndefined,
        finalize=_printable,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.globals.update({function.__name__: function for function in TEXT_FUNCTIONS})
    environment.globals.update(DEFAULT_FLEET=DEFAULT_FLEET, DEFAULT_REGION=DEFAULT_REGION)
    return environment


def _printable(value: object) -> object:
    # Replaces control characters by spaces in plain text. HTML markup and values of other types stay
    # unchanged.
    return text.printable(value) if isinstance(value, str) and not isinstance(value, Markup) else value
