"""Names the remedy for a certificate that only Python's strict check refuses."""

import ssl

_STRICT_NEEDS = {
    85: "the server's certificate again with `authorityKeyIdentifier=keyid`",
    86: "the authority's certificate again with `subjectKeyIdentifier=hash`",
    89: "the authority's certificate again with `basicConstraints=critical,CA:TRUE`",
    92: "the authority's certificate again with `keyUsage=critical,keyCertSign`",
}
"""By OpenSSL's `X509_V_ERR_` number. `ssl.create_default_context` sets `VERIFY_X509_STRICT`."""


def certificate_remedy(error: BaseException) -> str:
    """Return a clause to append to the text of an error, with its semicolon. Empty for any other error."""
    code = getattr(error, "verify_code", None) if isinstance(error, ssl.SSLCertVerificationError) else None
    return f"; issue {_STRICT_NEEDS[code]}, as Python requires" if code in _STRICT_NEEDS else ""
