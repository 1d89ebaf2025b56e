"""Invalid addresses of a mirror."""

import pytest

from plugin.errors import OperatorError
from services.objects.operations.mirror.location import open_location
from tests.unit.net.s3.client.stores import isolated_aws

__all__ = ["isolated_aws"]


@pytest.mark.parametrize(
    ("address", "message"), [("s3://", "names no bucket"), ("s3://bucket", "AWS_ENDPOINT_URL is not a valid endpoint")]
)
def test_an_invalid_address_or_configuration_is_a_usage_error(monkeypatch, tmp_path, address, message):
    monkeypatch.setenv("AWS_ENDPOINT_URL", "not a URL")
    with pytest.raises(OperatorError, match=message) as raised, open_location(address, None, str(tmp_path), jobs=1):
        pass
    assert raised.value.code == 2
