"""Validates the parameters of tables and indexes that have no effect."""

from msgspec.structs import replace

from services.documents.model.errors import RequestError, invalid
from services.documents.model.tables import NO_SETTINGS, StoredSettings
from services.documents.requests.fields import Fields, decode_body

POLICY_CHARACTERS_MAX = 64 << 10
KMS_KEY_CHARACTERS_MAX = 2048
RECOVERY_DAYS_MAX = 35
DEFAULT_KMS_KEY = "alias/aws/dynamodb"


def index_settings(fields: Fields) -> StoredSettings:
    """Returns the members OnDemandThroughput and WarmThroughput of a table or global index."""
    limits = fields.child("OnDemandThroughput") or Fields({})
    warm = fields.child("WarmThroughput") or Fields({})
    given = StoredSettings(
        read_units_max=limits.get("MaxReadRequestUnits", int, -1),
        write_units_max=limits.get("MaxWriteRequestUnits", int, -1),
        warm_read_units=warm.get("ReadUnitsPerSecond", int, 0),
        warm_write_units=warm.get("WriteUnitsPerSecond", int, 0),
    )
    return NO_SETTINGS.updated(given)


def table_settings(fields: Fields) -> StoredSettings:
    """Returns the members of `index_settings`, and SSESpecification."""
    settings = index_settings(fields)
    if (encryption := fields.child("SSESpecification")) is None:
        return settings
    encryption.choice("SSEType", ("AES256", "KMS"))
    key = encryption.get("KMSMasterKeyId", str, None, KMS_KEY_CHARACTERS_MAX)
    return replace(settings, kms_key=(key or DEFAULT_KMS_KEY) if encryption.get("Enabled", bool) else "")


def recovery_settings(fields: Fields) -> StoredSettings:
    """Returns the required member PointInTimeRecoverySpecification."""
    recovery = fields.child("PointInTimeRecoverySpecification", required=True) or Fields({})
    is_enabled = recovery.get("PointInTimeRecoveryEnabled", bool, required=True)
    days = recovery.get("RecoveryPeriodInDays", int, 1, RECOVERY_DAYS_MAX) or RECOVERY_DAYS_MAX
    return StoredSettings(recovery_days=days if is_enabled else 0)


def resource_policy(fields: Fields, name: str, *, required: bool = False) -> str:
    """Returns a policy that only allows access, or an empty string. A denial is rejected, as it would deny nothing."""
    text: str | None = fields.get(name, str, int(required), POLICY_CHARACTERS_MAX, required=required)
    if not text:
        return ""
    try:
        statements = decode_body(text.encode()).get("Statement")
    except RequestError:
        raise invalid(f"The parameter {name} must be a JSON object") from None
    if not isinstance(statements, list):
        statements = [statements]
    for statement in statements:
        if not isinstance(statement, dict) or statement.get("Effect") != "Allow":
            raise invalid(f"Each statement of {name} must have the effect Allow. Use a grant to deny access")
    return text
