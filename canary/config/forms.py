"""The forms that a value can have, as JSON Schemas. The schema of the whole file is generated from them.

A form describes the value as it is written without variables. It may allow more than the reader of its key,
and never less.
"""

from collections.abc import Mapping
from typing import Any

Form = Mapping[str, Any]

ANY: Form = {}
TEXT: Form = {"type": "string"}
TEXTS: Form = {"type": "array", "items": TEXT}
TEXT_OR_TEXTS: Form = {"type": ["string", "array"], "items": TEXT}
FLAG: Form = {"type": "boolean"}
TABLE: Form = {"type": "object"}

QUANTITY: Form = {"type": "string", "pattern": r"^\s*([0-9.]+\s*[A-Za-z]+\s*)+$"}
"""A duration or a size."""

OF_TYPE: Mapping[type | tuple[type, ...], Form] = {str: TEXT, list: TEXTS, dict: TABLE}
