"""The workload with which `orrery chaos` checks a backup of the notifications service."""

from plugin.chaos.restore_check import ALL_NETWORKS, RestoreCheck, describe_missing
from services.notifications.simulation.client import PHONE_NUMBER, Client, arn


class NotificationsRestoreCheck(RestoreCheck):
    """Publishes each number to a queue and to the inbox, and then stores the count as the topic's display name.

    Every message that the restored topic counts must reach both targets, even if it was published during the backup.
    """

    pause_s = 0.2
    isolation = (f"notifications.networks_denied={ALL_NETWORKS}",)

    async def prepare(self) -> None:
        queue = f"{self.name}-sns"
        await self._client.create_queue(queue)
        await self._client.call("CreateTopic", Name=self.name)
        for protocol, endpoint in (("sqs", arn("sqs", queue)), ("sms", PHONE_NUMBER)):
            raw = {"RawMessageDelivery": True} if protocol == "sqs" else {}
            await self._client.call("Subscribe", raw, TopicArn=self._topic, Protocol=protocol, Endpoint=endpoint)

    async def write(self, number: int) -> None:
        await self._client.call("Publish", TopicArn=self._topic, Message=f"{self.name}/{number}")
        count = {"AttributeName": "DisplayName", "AttributeValue": str(number + 1)}
        await self._client.call("SetTopicAttributes", {}, TopicArn=self._topic, **count)

    async def find_problem(self) -> str:
        restored = range(int(await self._client.call("GetTopicAttributes", TopicArn=self._topic) or 0))
        queued = {int(body.split(b"/")[1]) for body in await self.drain(f"{self.name}-sns")}
        stored = {int(body.split("/")[1]) for body in await self._client.read_inbox(f"{self.name}/")}
        problem = self.missing_writes(restored) or describe_missing("messages to the queue", restored, queued)
        return problem or describe_missing("messages to the inbox", restored, stored)

    async def clean_up(self) -> None:
        await self._client.delete_all(self.name, [self._topic], ["sns"])

    @property
    def _topic(self) -> str:
        return arn("sns", self.name)

    @property
    def _client(self) -> Client:
        return Client(self.site.http_runtime, self.site.runtime.net, self.site.addresses, self.site.root_key)


RESTORE_CHECK = NotificationsRestoreCheck
