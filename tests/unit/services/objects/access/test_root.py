from runtime.real import SystemClock
from services.objects.access.root import ROOT, ensure_root_user
from services.objects.metadata.cluster import GetAccessKey, ListAccessKeys
from tests.unit.services.objects.local_metadata import local_metadata


async def test_root_user_has_configured_key() -> None:
    metadata = local_metadata()
    for secret in ("first", "first", "second"):
        await ensure_root_user(metadata, SystemClock(), "orrery", secret)
        found = await metadata.query(GetAccessKey(id="orrery"))
        assert found is not None
        assert (found[0].secret, found[1]) == (secret, ROOT)
    keys = await metadata.query(ListAccessKeys())
    assert len(keys) == 1
