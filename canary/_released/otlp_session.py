"""A class that earlier versions offered to programs. Canary itself uses neither it nor the package `requests`."""

from typing import Any

try:
    import requests
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(
        "OtlpSession needs the package requests: pip install requests", name="requests"
    ) from error


class OtlpSession(requests.Session):
    """An HTTP session for OpenTelemetry's exporters that trusts the configured certificate authority.

    A plain `requests` session prefers that of REQUESTS_CA_BUNDLE, which many machines set. If a request fails because of
    TLS, `trouble` contains the remedy.
    """

    trouble = ""
    """Why the last request got no answer, if the user can correct the cause."""

    def request(self, *words: Any, **options: Any) -> requests.Response:
        try:
            return super().request(*words, **{"verify": self.verify, **options})
        except requests.exceptions.SSLError:
            self.trouble = (
                "TLS failed; OTEL_EXPORTER_OTLP_CERTIFICATE names the CA to trust, if it is a private one"
            )
            raise
