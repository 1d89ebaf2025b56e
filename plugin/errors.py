"""Errors reported to the operator."""


class OperatorError(Exception):
    """An error printed without a traceback. Its message gives the cause and the remedy; `code` is the exit code."""

    def __init__(self, message: str, code: int = 1) -> None:
        super().__init__(message)
        self.code = code
