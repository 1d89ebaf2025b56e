"""S3 error codes, used both in metadata results and in responses to clients."""

from enum import StrEnum
from typing import Self

from cluster.replica import CommandRefused, Overloaded, ReplicaError


class ErrorCode(StrEnum):
    """S3 error codes, each with its HTTP status and default message."""

    status: int
    message: str

    def __new__(cls, code: str, status: int = 0, message: str = "") -> Self:
        """Creates an enum member from an S3 error code, its HTTP status and its default message."""
        member = str.__new__(cls, code)
        member._value_ = code
        member.status = status
        member.message = message
        return member

    # fmt: off
    ACCESS_CONTROL_LIST_NOT_SUPPORTED = "AccessControlListNotSupported", 400, "The bucket does not allow ACLs"
    ACCESS_DENIED = "AccessDenied", 403, "Access Denied"
    ACCESS_FORBIDDEN = "AccessForbidden", 403, "Access Forbidden"
    AUTHORIZATION_HEADER_MALFORMED = ("AuthorizationHeaderMalformed", 400,
        "The authorization header you provided is invalid.")
    AUTHORIZATION_QUERY_PARAMETERS_ERROR = ("AuthorizationQueryParametersError", 400,
        "Error parsing the authorization parameters of the query.")
    BAD_DIGEST = "BadDigest", 400, "The Content-MD5 you specified did not match what we received."
    BAD_REQUEST = "BadRequest", 400, "Bad Request"
    BUCKET_ALREADY_EXISTS = ("BucketAlreadyExists", 409,
        "The requested bucket name is not available. The bucket namespace is shared by all users of the system. "
        "Please select a different name and try again.")
    BUCKET_ALREADY_OWNED_BY_YOU = ("BucketAlreadyOwnedByYou", 409,
        "Your previous request to create the named bucket succeeded and you already own it.")
    BUCKET_NOT_EMPTY = "BucketNotEmpty", 409, "The bucket you tried to delete is not empty"
    CONDITIONAL_REQUEST_CONFLICT = ("ConditionalRequestConflict", 409,
        "The conditional request cannot succeed due to a conflicting operation against this resource.")
    ENTITY_TOO_LARGE = "EntityTooLarge", 400, "Your proposed upload exceeds the maximum allowed size"
    ENTITY_TOO_SMALL = "EntityTooSmall", 400, "Your proposed upload is smaller than the minimum allowed size"
    INCOMPLETE_BODY = ("IncompleteBody", 400,
        "You did not provide the number of bytes specified by the Content-Length HTTP header")
    INSUFFICIENT_STORAGE = "InsufficientStorage", 507, "The disks are full: delete something, or add a drive."
    INTERNAL_ERROR = "InternalError", 500, "We encountered an internal error. Please try again."
    INVALID_ACCESS_KEY_ID = ("InvalidAccessKeyId", 403,
        "The AWS Access Key Id you provided does not exist in our records.")
    INVALID_ARGUMENT = "InvalidArgument", 400, "Invalid Argument"
    INVALID_BUCKET_ACL_WITH_OBJECT_OWNERSHIP = ("InvalidBucketAclWithObjectOwnership", 400,
        "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced setting")
    INVALID_BUCKET_NAME = "InvalidBucketName", 400, "The specified bucket is not valid."
    INVALID_BUCKET_STATE = "InvalidBucketState", 409, "The request is not valid with the current state of the bucket."
    INVALID_CHUNK_SIZE_ERROR = ("InvalidChunkSizeError", 403,
        "Only the last chunk is allowed to have a size less than 8192 bytes")
    INVALID_DIGEST = "InvalidDigest", 400, "The Content-MD5 you specified was invalid."
    INVALID_ENCRYPTION_ALGORITHM_ERROR = ("InvalidEncryptionAlgorithmError", 400,
        "The encryption request you specified is not valid. The valid value is AES256.")
    INVALID_PART = ("InvalidPart", 400,
        "One or more of the specified parts could not be found.  The part may not have been uploaded, or the "
        "specified entity tag may not match the part's entity tag.")
    INVALID_PART_NUMBER = "InvalidPartNumber", 416, "The requested partnumber is not satisfiable"
    INVALID_PART_ORDER = ("InvalidPartOrder", 400,
        "The list of parts was not in ascending order. Parts must be ordered by part number.")
    INVALID_POLICY_DOCUMENT = ("InvalidPolicyDocument", 400,
        "The content of the form does not meet the conditions of the policy.")
    INVALID_RANGE = "InvalidRange", 416, "The requested range is not satisfiable"
    INVALID_REQUEST = "InvalidRequest", 400, "Invalid Request"
    INVALID_RETENTION_PERIOD = "InvalidRetentionPeriod", 400, "The retention period must be a positive integer."
    INVALID_STORAGE_CLASS = "InvalidStorageClass", 400, "The storage class you specified is not valid"
    INVALID_TAG = "InvalidTag", 400, "The tag provided was not a valid tag."
    INVALID_URI = "InvalidURI", 400, "Couldn't parse the specified URI."
    KEY_TOO_LONG_ERROR = "KeyTooLongError", 400, "Your key is too long"
    MALFORMED_ACL_ERROR = ("MalformedACLError", 400,
        "The XML you provided was not well-formed or did not validate against our published schema")
    MALFORMED_POLICY = "MalformedPolicy", 400, "Policies must be valid JSON and the first byte must be '{'"
    MALFORMED_POST_REQUEST = ("MalformedPOSTRequest", 400,
        "The body of your POST request is not well-formed multipart/form-data.")
    MALFORMED_TRAILER_ERROR = ("MalformedTrailerError", 400,
        "The request contained trailing data that was not well-formed or did not conform to our published schema.")
    MALFORMED_XML = ("MalformedXML", 400,
        "The XML you provided was not well-formed or did not validate against our published schema")
    METADATA_TOO_LARGE = "MetadataTooLarge", 400, "Your metadata headers exceed the maximum allowed metadata size"
    METHOD_NOT_ALLOWED = "MethodNotAllowed", 405, "The specified method is not allowed against this resource."
    MISSING_CONTENT_LENGTH = "MissingContentLength", 411, "You must provide the Content-Length HTTP header."
    NOT_IMPLEMENTED = ("NotImplemented", 501,
        "A header or query you provided implies functionality that is not implemented.")
    NO_SUCH_BUCKET = "NoSuchBucket", 404, "The specified bucket does not exist"
    NO_SUCH_BUCKET_POLICY = "NoSuchBucketPolicy", 404, "The bucket policy does not exist"
    NO_SUCH_CONFIGURATION = "NoSuchConfiguration", 404, "The specified configuration does not exist."
    NO_SUCH_CORS_CONFIGURATION = "NoSuchCORSConfiguration", 404, "The CORS configuration does not exist"
    NO_SUCH_KEY = "NoSuchKey", 404, "The specified key does not exist."
    NO_SUCH_LIFECYCLE_CONFIGURATION = "NoSuchLifecycleConfiguration", 404, "The lifecycle configuration does not exist"
    NO_SUCH_OBJECT_LOCK_CONFIGURATION = ("NoSuchObjectLockConfiguration", 404,
        "The specified object does not have a ObjectLock configuration")
    NO_SUCH_PUBLIC_ACCESS_BLOCK_CONFIGURATION = ("NoSuchPublicAccessBlockConfiguration", 404,
        "The public access block configuration was not found")
    NO_SUCH_TAG_SET = "NoSuchTagSet", 404, "The TagSet does not exist"
    NO_SUCH_UPLOAD = ("NoSuchUpload", 404,
        "The specified upload does not exist. The upload ID may be invalid, or the upload may have been aborted or "
        "completed.")
    NO_SUCH_VERSION = "NoSuchVersion", 404, "The specified version does not exist."
    NO_SUCH_WEBSITE_CONFIGURATION = ("NoSuchWebsiteConfiguration", 404,
        "The specified bucket does not have a website configuration")
    OBJECT_LOCK_CONFIGURATION_NOT_FOUND_ERROR = ("ObjectLockConfigurationNotFoundError", 404,
        "Object Lock configuration does not exist for this bucket")
    OWNERSHIP_CONTROLS_NOT_FOUND_ERROR = ("OwnershipControlsNotFoundError", 404,
        "The bucket ownership controls were not found")
    PRECONDITION_FAILED = "PreconditionFailed", 412, "At least one of the pre-conditions you specified did not hold"
    REPLICATION_CONFIGURATION_NOT_FOUND_ERROR = ("ReplicationConfigurationNotFoundError", 404,
        "The replication configuration was not found")
    REQUEST_TIMEOUT = ("RequestTimeout", 400,
        "Your socket connection to the server was not read from or written to within the timeout period.")
    REQUEST_TIME_TOO_SKEWED = ("RequestTimeTooSkewed", 403,
        "The difference between the request time and the current time is too large.")
    SERVER_SIDE_ENCRYPTION_CONFIGURATION_NOT_FOUND_ERROR = ("ServerSideEncryptionConfigurationNotFoundError", 404,
        "The server side encryption configuration was not found")
    SERVICE_UNAVAILABLE = "ServiceUnavailable", 503, "Service is unable to handle request."
    SIGNATURE_DOES_NOT_MATCH = ("SignatureDoesNotMatch", 403,
        "The request signature we calculated does not match the signature you provided. Check your key and signing "
        "method.")
    SLOW_DOWN = "SlowDown", 503, "Please reduce your request rate."
    TOO_MANY_CONFIGURATIONS = "TooManyConfigurations", 400, "The bucket has no room for more configurations."
    UNEXPECTED_CONTENT = "UnexpectedContent", 400, "This request does not support content."
    UNRESOLVABLE_GRANT_BY_EMAIL_ADDRESS = ("UnresolvableGrantByEmailAddress", 400,
        "The e-mail address you provided does not match any account on record.")
    X_AMZ_CONTENT_SHA256_MISMATCH = ("XAmzContentSHA256Mismatch", 400,
        "The provided 'x-amz-content-sha256' header does not match what was computed.")
    # fmt: on


class S3Error(CommandRefused):
    """A failed request. With `ServiceUnavailable` or `InternalError` it may have taken effect; otherwise it has not."""

    code: ErrorCode
    denial = ""
    """The denied action and its resource, for the request log and the audit log, or empty."""

    def __init__(self, code: str, message: str = "", **details: str) -> None:
        """`code` is an ErrorCode. An empty `message` selects the code's default. `details` are additional response
        elements, such as `Key`.
        """
        super().__init__(ErrorCode(code), message, **details)

    @classmethod
    def access_denied(cls, action: str, bucket: str, key: str | None = None) -> "S3Error":
        """Returns the error for a denied policy action, such as `s3:GetObject`. The response names neither."""
        error = cls(ErrorCode.ACCESS_DENIED)
        error.denial = f"{action.removeprefix('s3:')} {bucket or '*'}{f'/{key}' if key else ''}"
        return error

    @classmethod
    def unavailable(cls, error: ReplicaError) -> "S3Error":
        code = ErrorCode.SLOW_DOWN if isinstance(error, Overloaded) else ErrorCode.SERVICE_UNAVAILABLE
        return cls(code, str(error))
