"""The workload with which `orrery chaos` checks a backup of the search service."""

from functools import partial
from http import HTTPStatus
from typing import Any

from plugin.chaos.restore_check import RestoreCheck

DOCUMENTS = 3


class SearchRestoreCheck(RestoreCheck):
    """Fills one index per number, swaps an alias to it, and deletes the previous index.

    The restored alias must have all documents of an index that is at least as new as it was when the backup began.
    Each document adds a field, by which it is searched, so the restored mapping is checked too.
    """

    pause_s = 0.5

    async def write(self, number: int) -> None:
        index = self._index(number)
        previous = self._index(number - 1)
        await self._call("PUT", index, {"settings": {"number_of_shards": 1}}, HTTPStatus.BAD_REQUEST)
        for document in range(DOCUMENTS):
            await self._call("PUT", f"{index}/_doc/{document}", {f"field{document}": number}, HTTPStatus.CREATED)
        actions = []
        if number > 0:
            actions.append({"remove": {"index": previous, "alias": self.name}})
        actions.append({"add": {"index": index, "alias": self.name}})
        # A repetition of a swap that has taken effect finds no alias to remove.
        await self._call("POST", "_aliases", {"actions": actions}, HTTPStatus.NOT_FOUND)
        await self._call("DELETE", previous, None, HTTPStatus.NOT_FOUND)

    async def find_problem(self) -> str:
        fields = [{"range": {f"field{document}": {"gte": self.required - 1}}} for document in range(DOCUMENTS)]
        query = {"query": {"bool": {"should": fields}}}
        response = await self._call("POST", f"{self.name}/_search", query, HTTPStatus.NOT_FOUND)
        if response is None:
            return "the alias is missing"
        count = len(response["hits"]["hits"])
        return "" if count == DOCUMENTS else f"the alias has {count} of its {DOCUMENTS} current documents"

    async def clean_up(self) -> None:
        for number in self.attempted[-2:]:
            await self._call("DELETE", self._index(number), None, HTTPStatus.NOT_FOUND)

    def _index(self, number: int) -> str:
        return f"{self.name}-{number}"

    async def _call(self, method: str, path: str, body: object, tolerated: int) -> Any:
        return await self.retry(partial(self.request, "search", method, f"/{path}", body, tolerated=tolerated))


RESTORE_CHECK = SearchRestoreCheck
