"""Reports an invalid value in a variable that a library reads while it is imported."""

import fnmatch
import os
import sys
from importlib import import_module

READERS = {"WEBSOCKETS_*": "websockets.trio.client", "OTEL_*_LIMIT": "opentelemetry.sdk.trace"}
"""Environment variables -> the module that reads them."""


def import_readers() -> None:
    """Import each library that may refuse one of its variables, and exit with 2 if it does.

    At the library's first use, the same error would look like a bug.
    """
    doubtful = [name for name, value in os.environ.items() if not value.isdecimal()]
    for pattern, module in READERS.items():
        if names := fnmatch.filter(doubtful, pattern):
            try:
                import_module(module)
            except ValueError as error:
                print(f"canary: {' or '.join(names)}: {error}; correct or unset it", file=sys.stderr)
                sys.exit(2)
