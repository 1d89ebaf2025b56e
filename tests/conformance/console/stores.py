"""Clients that prepare and verify the data of the pages for objects, the cache and documents."""

import botocore.session
import urllib3

from cluster.deployment.variables import CONSOLE_VARIABLE


def aws_client(variables, service, region="us-east-1"):
    return botocore.session.Session().create_client(
        service,
        endpoint_url=variables.get(f"AWS_ENDPOINT_URL_{service.upper()}", variables["AWS_ENDPOINT_URL"]),
        region_name=region,
        aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
    )


def console_request(variables, path, parameters=None, *, has_key=True):
    """Sends a GET to the console's API, or a POST if there are parameters."""
    url, _, key = variables[CONSOLE_VARIABLE].partition("/#")
    method = "GET" if parameters is None else "POST"
    headers = {"x-orrery-key": key} if has_key else {}
    return urllib3.request(method, f"{url}/api/{path}", json=parameters, headers=headers, timeout=60)


def all_rows(variables, call, **parameters):
    """Returns the rows of all pages of a list."""
    rows = []
    cursor = ""
    while True:
        response = console_request(variables, f"calls/{call}", parameters | {"cursor": cursor})
        assert response.status == 200, response.data
        page = response.json()
        assert len(page["rows"]) <= parameters.get("limit", 50)
        rows += page["rows"]
        if not (cursor := page["next"]):
            return rows
