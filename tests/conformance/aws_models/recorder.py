"""Compares the responses that boto3's clients receive with botocore's models. It runs in the clients' environment.

A session calls each operation through `Recorder.client`, with as many options as possible, and then `print_report`.
"""

import json
from collections import defaultdict

import boto3


class Recorder:
    """Records the members of each operation's responses. A member's path is `Operation.Member.Member`."""

    def __init__(self):
        self._called = set()
        self._seen = defaultdict(bool)
        """Whether any response had the member, for each member whose parent was in a response."""
        self._violations = set()

    def client(self, service, **options):
        """Returns a client whose responses are recorded."""
        client = boto3.client(service, **options)
        client.meta.events.register("after-call", self._record)
        return client

    def _record(self, http_response, parsed, model, **_):
        headers = http_response.headers
        if not parsed["ResponseMetadata"].get("RequestId") or not any("request" in name.lower() for name in headers):
            self._violations.add(f"{model.name} has no request ID")
        if "date" not in headers:
            self._violations.add(f"{model.name} has no Date header")
        if http_response.status_code < 300:
            self._called.add(model.name)
            if model.output_shape is not None:
                self._visit(model.name, model.output_shape, parsed)

    def _visit(self, path, shape, value):
        if shape.type_name == "structure" and not shape.is_document_type:
            for name, member in shape.members.items():
                self._seen[f"{path}.{name}"] |= name in value
                if name in value:
                    self._visit(f"{path}.{name}", member, value[name])
                elif name in shape.required_members:
                    self._violations.add(f"{path}.{name} is required")
        elif shape.type_name == "list":
            if not value:
                self._seen.setdefault(f"{path}[]", False)
            for item in value:
                self._seen[f"{path}[]"] = True
                self._visit(path, shape.member, item)
        elif shape.type_name == "map":
            for item in value.values():
                self._visit(path, shape.value, item)
        elif value and getattr(shape, "enum", None) and value not in shape.enum:
            self._violations.add(f"{path} has the unknown value {value}")

    def print_report(self):
        """Prints the operations that succeeded and the differences from the models, for `check_session`.

        A difference is the path of a member that no response had, `PATH[]` for a list that was always empty, or a
        sentence that begins with a path.
        """
        missing = {path for path, is_seen in self._seen.items() if not is_seen}
        print(json.dumps({"called": sorted(self._called), "differences": sorted(missing | self._violations)}))
