import pytest
import requests
import trustme

from canary._released.otlp_session import OtlpSession
from tests.outputs.collector import Collector


def test_the_session_of_earlier_versions_trusts_its_own_authority_and_explains_tls_errors(
    tmp_path, monkeypatch
):
    authority, other = trustme.CA(), trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    other.cert_pem.write_to_path(tmp_path / "other.pem")
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(tmp_path / "other.pem"))
    with Collector(certificate=authority.issue_cert("localhost")) as collector, OtlpSession() as session:
        session.verify = str(tmp_path / "ca.pem")
        assert session.post(f"{collector.endpoint}/v1/traces", data=b"").status_code == 200
        session.verify = str(tmp_path / "other.pem")
        with pytest.raises(requests.exceptions.SSLError):
            session.post(f"{collector.endpoint}/v1/traces", data=b"")
    assert "OTEL_EXPORTER_OTLP_CERTIFICATE" in session.trouble
