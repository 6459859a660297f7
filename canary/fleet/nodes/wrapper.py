"""The base of the drivers that add something to the calls of another driver."""

from abc import ABC, abstractmethod
from functools import partial
from inspect import iscoroutinefunction
from typing import Any

from canary.drivers import Driver


class DriverWrapper(ABC):
    """Implements `Driver`, and the optional interfaces that `driver` has.

    Each public async method of `driver` leads to `_call`, unless the subclass defines it. All other
    attributes are those of `driver`.
    """

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        # The driver's methods are copied to attributes, because `isinstance` with a protocol ignores
        # `__getattr__`.
        for name in dir(driver):
            is_passed_on = not name.startswith("_") and not hasattr(type(self), name)
            if is_passed_on and callable(method := getattr(driver, name, None)):
                setattr(self, name, partial(self._call, name) if iscoroutinefunction(method) else method)

    def __getattr__(self, attribute: str) -> Any:
        return getattr(self._driver, attribute)

    @abstractmethod
    async def _call(self, name: str, *arguments: Any) -> Any:
        """Call the async method `name`. Its first argument is a canary, or a sequence of them."""
