"""The former validator of alias filters, which callers may still construct."""


class FilterValidator:
    """Has no effect. The request's deadline limits the compilation of filters."""

    def __init__(self, now_s: object) -> None:
        pass
