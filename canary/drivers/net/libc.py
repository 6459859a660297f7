"""Functions of the C library that Python does not offer."""

import ctypes
from functools import cache


@cache
def c_library() -> ctypes.CDLL:
    """Return the C library.

    It is kept, because each `CDLL` creates a class, which only the garbage collection deletes.
    """
    return ctypes.CDLL(None)
