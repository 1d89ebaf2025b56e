"""The errors of the S3 client."""


class StoreError(OSError):
    """A request failed after all retries. A write may still have happened, unless `status` is from 400 to 499."""

    def __init__(self, message: str, code: str = "", status: int = 0) -> None:
        super().__init__(": ".join(filter(None, (code, message))))
        self.code = code
        """The S3 error code, such as `NoSuchKey`; the status in digits if the response has no body; else empty."""
        self.status = status
        """The HTTP status, or 0 if there was no valid response."""


class StoreConfigError(Exception):
    """A store's URL or configuration is invalid. The message gives the cause and the remedy."""
