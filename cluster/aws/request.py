"""The description of an AWS request in the pipeline."""

from cluster.aws.protocols import Envelope, find_query_action
from cluster.aws.root_access import RootSession
from cluster.pipeline import OK, REJECTED
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.outcomes import Outcome, outcome_of_http_status
from net.http import Response


class AwsRequest(HttpRequest):
    """A request to an AWS API. The root key has the user `root` and no principal."""

    request_id: str
    envelope: Envelope
    """The format of the response."""
    root_session: RootSession | None = None
    """The session that signed the request, in a cluster without users."""
    has_divisible_page = False
    """Whether the response is a page of a listing that the fault `partial` could shorten."""

    def describe_unknown(self) -> None:
        """Records the target or the action that the request names, or else its method and path."""
        if name := self.http.headers.get("x-amz-target") or find_query_action(self.http):
            self.add_resource(name)
        else:
            super().describe_unknown()

    def finish_with(self, response: Response) -> Response:
        # AWS also uses status 403 for exceeded limits. A request with a denial is counted as denied with any status.
        status = response.status
        if status < 400:
            outcome: Outcome = OK
        elif status == 403:
            outcome = REJECTED
        else:
            outcome = outcome_of_http_status(status)
        self.finish(outcome, status)
        return response
