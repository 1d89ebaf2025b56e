"""The functions that the console runs for a service's pages, and the results that its shared components display.

A page calls `page.call(NAME, PARAMETERS)`, and the console runs `CALLS[NAME]` of `services/NAME/operations/calls.py`.
Parameters and results are JSON, in which `bytes` are Base64. JavaScript rounds integers above 2**53, so send such
numbers as strings.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Generic, TypeVar
from urllib.parse import quote, urlencode

from msgspec import Meta, Struct

from net.http import HttpError
from net.s3.signature import Credentials
from plugin.local.environment import client_environment, secret_env_variables
from plugin.service_api import ServiceApiClient

RowT = TypeVar("RowT")

PAGE_ROWS = 50
PREVIEW_BYTES = 200
"""The most bytes of a value in a row of a list."""
VALUE_BYTES_MAX = 2 << 20
"""The most bytes of a value in the viewer."""
READER_VALUE_BYTES_MAX = 4000
SEARCH_S = 0.5
"""The time after which a search returns the rows that it has found, with a cursor from which the page continues."""
SEARCH_TEXT_MAX = 1024
"""The greatest length of a substring to search for. The time per searched byte can grow with it."""

SearchBytes = Annotated[bytes, Meta(max_length=SEARCH_TEXT_MAX)]
SearchText = Annotated[str, Meta(max_length=SEARCH_TEXT_MAX)]


class Value(Struct, frozen=True):
    """The first bytes of a value, and its whole size. The page says so if they differ."""

    data: bytes
    size: int

    @staticmethod
    def of(data: bytes, bytes_max: int = VALUE_BYTES_MAX) -> "Value":
        return Value(data[:bytes_max], len(data))


class ListPage(Struct, Generic[RowT], frozen=True):
    """A part of a list. Its call has the parameters `cursor` and `limit`, and can return fewer rows than the limit."""

    rows: Sequence[RowT]
    next: str = ""
    """The cursor of the next part, or empty at the end of the list."""
    scanned: int = 0
    """The number of items that a search has read for this part."""
    note: str = ""


class ListByPrefix(Struct):
    """The parameters of `list_by_prefix`."""

    prefix: SearchText = ""
    cursor: str = ""
    limit: Annotated[int, Meta(ge=1, le=PAGE_ROWS)] = PAGE_ROWS


@dataclass(frozen=True, slots=True)
class Download:
    """A result that the browser saves as a file and never displays."""

    chunks: AsyncGenerator[bytes, None]
    size: int | None = None


@dataclass(frozen=True, slots=True)
class CallContext:
    """The clients and credentials of a call. For a logged-in user they are the user's, so services apply its grants."""

    api: ServiceApiClient
    """A client for the service's JSON API. It and `api.http` send `token`."""
    token: str
    """The token of the user or of the operator, or empty in a cluster without users."""
    user: str = ""
    """The name of the logged-in user, or empty if the call has the operator's permissions."""
    user_aws_credentials: Credentials | None = None
    may_read_protected_data: bool = False
    """Whether the call may read data whose port requires a secret, as a call with `needs_key` does."""
    is_reader: bool = False
    """Whether the caller has `token` only because the call is `for_readers`. It gets only previews of the data."""

    @property
    def value_bytes_max(self) -> int:
        return READER_VALUE_BYTES_MAX if self.is_reader else VALUE_BYTES_MAX

    def aws_variables(self) -> dict[str, str]:
        """Returns the `AWS_...` variables of `orrery env`, with the user's credentials.

        Raises OperatorError, or HttpError if the caller is not a user and may not use the operator's access key.
        """
        if self.user_aws_credentials is None and not self.may_read_protected_data:
            raise HttpError(401, "the console key is required: open the full URL that `orrery up` prints")
        directory = self.api.directory
        state = directory.require_state()
        variables = client_environment(directory, state)
        credentials = self.user_aws_credentials
        if credentials is None:
            variables |= secret_env_variables(directory, state)
        else:
            variables |= {"AWS_ACCESS_KEY_ID": credentials.id, "AWS_SECRET_ACCESS_KEY": credentials.secret}
            variables["AWS_SESSION_TOKEN"] = credentials.token
        return {name: value for name, value in variables.items() if name.startswith("AWS_")}


@dataclass(frozen=True, slots=True)
class Call:
    """A function for a page. It returns a JSON value or a `Download`, and raises HttpError."""

    run: Callable[[CallContext, Any], Awaitable[object]]
    parameters: type[Struct]
    """The type of the second argument of `run`."""
    changes_data: bool = False
    needs_key: bool = False
    """Whether the service's port requires a secret even without users, so that anonymous visitors must not read."""
    for_readers: bool = False
    """Whether single sign-on's role `read` may run it in a cluster with users. It then has the operator's token."""


async def list_by_prefix(context: CallContext, path: str, field: str, asked: ListByPrefix) -> ListPage[Any]:
    """Returns a part of the list `field` of a JSON API that has the parameters `prefix`, `limit` and `page_token`."""
    query = urlencode({"prefix": asked.prefix, "limit": asked.limit, "page_token": asked.cursor}, quote_via=quote)
    response = await context.api.request(f"{path}?{query}")
    return ListPage(response[field], response["next_page_token"])


def retried_call(
    run: Callable[[CallContext, Any], Awaitable[object]], parameters: type[Struct], **permissions: bool
) -> Call:
    """Returns a call that is repeated once after the status 503. A node that has just lost its quorum is ready until
    about the time when its first request fails, so `ready_node_first` then chooses another.
    """

    async def run_twice(context: CallContext, arguments: Any) -> object:
        try:
            return await run(context, arguments)
        except HttpError as error:
            if error.status != 503:
                raise
        return await run(context, arguments)

    return Call(run_twice, parameters, **permissions)
